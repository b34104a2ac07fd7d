//! Clients remove old rows by themselves.

use fencepost_core::{
    cells::{Change, Expected},
    diagnosis::Severity,
    limits::Ttl,
    store::Store,
};

use super::*;

on_both_servers!(f4_old_rows_leave_if_the_user_may_delete_and_wants_it, "needs MySQL; load");

/// Writes 150 new cells, each under a new lock, as `once` does. Then it ages all such rows by decades, and returns the
/// number in the larger table.
async fn new_keys(server: &MysqlServer, store: &Arc<dyn Store>, prefix: &str) -> u32 {
    for number in 0..150 {
        let key = format!("key/{prefix}/{number}");
        passed(store, &claim(&key, TTL)).await;
        let change = Change::write(name(&key), Expected::Absent, *b"result").unwrap();
        store.cells().unwrap().change(&change.expiring(Ttl::DEFAULT)).await.unwrap();
    }
    // Row by row, since a statement that locks a range can deadlock with a step.
    let age = |table: &str, change: &str| {
        let names = server.sql(&format!("SELECT name FROM {table} WHERE name LIKE 'key/{prefix}/%'"));
        let update = |name| format!("UPDATE {table} SET {change} WHERE namespace = 'fencepost' AND name = '{name}';");
        server.sql(&names.iter().map(update).collect::<String>());
        server.sql(&format!("SELECT COUNT(*) FROM {table} WHERE name LIKE 'key/%'"))[0].parse::<u32>().unwrap()
    };
    age("fencepost_locks", "fence = 1").max(age("fencepost_cells", "version = 1, expires_at = 1"))
}

async fn f4_old_rows_leave_if_the_user_may_delete_and_wants_it(start: Start) {
    let server = start(&[]);
    let disabled = open(&format!("{}?cleanup=no", server.url())).await.unwrap();
    let holder = claim("held", 10 * TTL);
    granted(&disabled, &holder).await;
    passed(&disabled, &claim("young", TTL)).await;
    let cell = |key| Change::write(name(key), Expected::Absent, *b"x").unwrap();
    disabled.cells().unwrap().change(&cell("lasting")).await.unwrap();
    disabled.cells().unwrap().change(&cell("unexpired").expiring(Ttl::new(10 * TTL).unwrap())).await.unwrap();
    server.sql(
        "UPDATE fencepost_locks SET fence = 1 WHERE name = 'held'; \
         UPDATE fencepost_cells SET version = 1 WHERE namespace <> ''; \
         CREATE USER app; GRANT SELECT, INSERT, UPDATE ON test.* TO app",
    );
    let url = server.url().replace("root@", "app@");
    let denied = open(&url).await.unwrap();
    for (prefix, store) in [("a", &disabled), ("b", &denied)] {
        new_keys(&server, store, prefix).await;
    }
    assert_eq!(new_keys(&server, &disabled, "c").await, 450);
    let findings = denied.diagnose().await.unwrap();
    says(&findings, "leftovers", Severity::Risk, "450 of 452 locks are unused for 30 days, and 450 of 452 cells");

    server.sql(&findings.into_iter().find(|finding| finding.check == "leftovers").unwrap().change.unwrap());
    let store = open(&url).await.unwrap();
    let mut counts = Vec::new();
    for round in 0..8 {
        counts.push(new_keys(&server, &store, &format!("new-{round}")).await);
    }
    assert!(counts[5..].iter().min() < Some(&600), "the rows do not level off: {counts:?}");
    let others = "SELECT name FROM fencepost_locks WHERE name NOT LIKE 'key/%' UNION \
                  SELECT name FROM fencepost_cells WHERE name NOT LIKE 'key/%' AND namespace <> '' ORDER BY name";
    assert_eq!(server.sql(others), ["held", "lasting", "unexpired", "young"]);
    assert!(is_renewed(&renewed(&disabled, &holder).await));
    says(&store.diagnose().await.unwrap(), "leftovers", Severity::Ok, "clients remove them");
}
