//! The format of rows, and their pruning.

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Mode, Patience},
    error::ErrorKind,
    listing::PageRequest,
    pruning::Pruning,
    store::Store,
};

use super::*;

on_both_servers!(rows_have_a_format_version_and_are_pruned);

async fn rows_have_a_format_version_and_are_pruned(start: Start) {
    let server = start(&[]);
    let store = client(&server).await;
    pruning_removes_only_what_is_unused(&server, &store).await;
    only_a_later_format_is_refused(&server, &store).await;
}

async fn only_a_later_format_is_refused(server: &MysqlServer, store: &Arc<dyn Store>) {
    let others = "CONVERT(others USING utf8mb4)";
    let set = |value: String| server.sql(&format!("UPDATE fencepost_locks SET others = {value} WHERE name = 'x'"));
    let version = || server.sql(&format!("SELECT JSON_EXTRACT({others}, '$.v') FROM fencepost_locks WHERE name = 'x'"));
    let reader = claim_as("x", TTL, Mode::Shared);
    granted(store, &reader).await;
    assert_eq!(version(), ["1"]);

    set(format!("JSON_REMOVE({others}, '$.v')")); // older rows lack it
    assert!(is_renewed(&renewed(store, &reader).await));
    assert_eq!(version(), ["NULL"], "one statement has renewed it");
    assert_eq!(store.inspect(Some(reader.name())).await.unwrap()[0].holders.len(), 1);

    set(format!("JSON_SET({others}, '$.v', 2)"));
    let cell = Change::write(name("later"), Expected::Absent, *b"value").unwrap();
    store.cells().unwrap().change(&cell).await.unwrap();
    server.sql(r#"UPDATE fencepost_cells SET writer = '{"v":2}' WHERE name = 'later'"#);
    for error in [
        store.cells().unwrap().read(&cell.key).await.unwrap_err(),
        store.cells().unwrap().change(&cell).await.unwrap_err(),
        renewed(store, &reader).await.unwrap_err(),
        store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err(),
        store.inspect(None).await.unwrap_err(),
    ] {
        assert!(error.kind() == ErrorKind::Unsupported && error.to_string().contains("format 2"), "{error}");
    }
}

async fn pruning_removes_only_what_is_unused(server: &MysqlServer, store: &Arc<dyn Store>) {
    for held in ["held/1", "held/2", "held0"] {
        take(store, held, TTL).await;
    }
    for cell in ["kept", "removed"] {
        store.cells().unwrap().change(&Change::write(name(cell), Expected::Absent, *b"x").unwrap()).await.unwrap();
    }
    let removed = store.cells().unwrap().read(&name("removed")).await.unwrap().unwrap();
    store.cells().unwrap().change(&Change::remove(name("removed"), removed.version).unwrap()).await.unwrap();
    let old: Vec<_> = (0..300).map(|number| format!("('fencepost', 'old/{number}', 1, 1, 1)")).collect();
    server.sql(&format!(
        "INSERT INTO fencepost_locks (namespace, name, version, served, fence) VALUES {}; \
         UPDATE fencepost_locks SET fence = 1; UPDATE fencepost_cells SET version = 1 WHERE namespace <> ''",
        old.join(", ")
    ));
    passed(store, &claim("young", TTL)).await;

    for pruning in [Pruning::new(Duration::ZERO).dry_run(), Pruning::new(Duration::ZERO)] {
        store.prune(&pruning).await.unwrap();
        assert_eq!((pruning.progress().locks, pruning.progress().cells), (300, 1));
    }
    assert_eq!(server.sql("SELECT name FROM fencepost_locks ORDER BY name"), ["held/1", "held/2", "held0", "young"]);
    assert_eq!(server.sql("SELECT name FROM fencepost_cells WHERE namespace <> ''"), ["kept"]);

    let request = PageRequest::new(1).prefix("held/");
    let first = store.list(&request).await.unwrap();
    let second = store.list(&request.after(first.next)).await.unwrap();
    assert_eq!((second.locks[0].name.as_str(), second.next), ("held/2", None));
}
