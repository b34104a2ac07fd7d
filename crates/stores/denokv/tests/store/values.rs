//! The format of values, and their pruning.

use fencepost_core::{listing::PageRequest, pruning::Pruning};

use super::*;

/// A held lock and a cell, in the oldest format.
const OLD_LOCK: &str = r#"{"fence":7,"holders":[{"owner":"0101010101010101010101010101010101010101","mode":"exclusive",
"fence":7,"ttl":60000,"since":1,"expires":4000000000000,"claimant":{"host":"h","pid":1,"user":"u"}}]}"#;
const OLD_CELL: &str = "{\"by\":\"0101010101010101010101010101010101010101\"}\ncontent";

async fn plant(server: &DenoKvServer, values: &[[&str; 3]]) -> Arc<Database> {
    let database = Database::open_url(StoreUrl::parse(&server.url()).unwrap()).await.unwrap();
    for [kind, name, value] in values {
        database.set(&["fencepost", kind, name], None, Some(value.as_bytes())).await.unwrap().unwrap();
    }
    database
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn only_a_later_format_is_refused() {
    let server = DenoKvServer::start();
    let database = plant(&server, &[["locks", "old", OLD_LOCK], ["cells", "old", OLD_CELL]]).await;
    let store = open(&server.url()).await.unwrap();
    assert_eq!(&*store.cells().unwrap().read(&name("old")).await.unwrap().unwrap().value, b"content");
    queued(&store, &claim("old", TTL)).await;
    let (written, _) = database.get(&["fencepost", "locks", "old"]).await.unwrap().unwrap();
    let written: serde_json::Value = serde_json::from_slice(&written).unwrap();
    assert!(written["v"] == 1 && written["holders"][0]["fence"] == 7 && written["bells"][0].is_u64(), "{written}");

    plant(&server, &[["locks", "new", r#"{"v":2,"fence":1}"#], ["cells", "new", "{\"v\":2}\n"]]).await;
    for error in [
        store.claim(&claim("new", TTL), Patience::Once).await.unwrap_err(),
        store.cells().unwrap().read(&name("new")).await.unwrap_err(),
        store.inspect(None).await.unwrap_err(),
    ] {
        assert!(error.kind() == ErrorKind::Unsupported && error.to_string().contains("format 2"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Deno KV"]
async fn f4_pruning_removes_only_what_is_unused() {
    let server = DenoKvServer::start();
    let expired = OLD_CELL.replace('}', r#","expires":[1,1]}"#);
    let longest = name(&"x".repeat(512)).of_kind("once");
    let unused = [["locks", "old", r#"{"fence":1}"#], ["cells", longest.as_str(), &expired]];
    let database = plant(&server, &unused).await;
    plant(&server, &["held/1", "held/2", "held0"].map(|held| ["locks", held, OLD_LOCK])).await;
    plant(&server, &[["locks", "foreign", "?"], ["cells", "kept", OLD_CELL]]).await;
    let store = open(&server.url()).await.unwrap();
    passed(&store, &claim("young", TTL)).await;

    for pruning in [Pruning::new(Duration::ZERO).dry_run(), Pruning::new(Duration::ZERO)] {
        store.prune(&pruning).await.unwrap();
        assert_eq!((pruning.progress().locks, pruning.progress().cells), (1, 1));
    }
    for [kind, name, _] in unused {
        assert_eq!(database.get(&["fencepost", kind, name]).await.unwrap(), None);
    }

    let request = PageRequest::new(1).prefix("held/");
    let first = store.list(&request).await.unwrap();
    let second = store.list(&request.clone().after(first.next)).await.unwrap();
    assert_eq!((second.locks[0].name.as_str(), second.next), ("held/2", None));
    assert_eq!(store.list(&request.after(name("z"))).await.unwrap().locks, []);
}
