//! Users with few permissions, or none.

use std::{assert_matches, sync::Arc};

use fencepost_core::{
    cells::{Change, Changed, Expected},
    claim::{Claimed, Forced, Mode, Patience, Release, Renewal},
    error::{Applied, ErrorKind},
    store::Store,
};
use fencepost_servers::RedisServer;

use super::{
    SOON, TTL, claim, claim_all, claim_as, documented_permissions::PAGE, eventually, ms, name, open, queue, release,
    take, within,
};

/// As on the store's page.
pub(super) const COMMANDS: &str = "-@all +select +ping +info +time +scan +eval +evalsha +get +set +del +exists +pttl +pexpire \
    +zadd +zrem +zrange +zrank +zcard +zscore +hget +hset +hdel +hincrby +hgetall +publish +subscribe";

pub(super) fn with_user(server: &RedisServer, rules: &str) -> String {
    let mut command = vec!["ACL", "SETUSER", "locks", "on", ">s3cret"];
    command.extend(rules.split_whitespace());
    assert_eq!(server.cli(&command), "OK");
    format!("redis://locks:s3cret@127.0.0.1:{}", server.address().port())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c3_a_user_limited_to_the_prefix_can_do_everything() {
    let page = PAGE.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(page.contains(COMMANDS), "the page names them");
    let server = RedisServer::start();
    let url = with_user(&server, &format!("~fencepost:* resetchannels &fencepost:* {COMMANDS}"));
    let a = open(&url).await.unwrap();
    let b = open(&url).await.unwrap();
    let mine = take(&a, "x", TTL).await;
    let first = claim("x", TTL);
    let second = claim("x", TTL);
    let turn = queue(&b, &first).await;
    let gives_up = queue(&b, &second).await;
    let renewed = a.renew(std::slice::from_ref(&mine)).await.pop().unwrap().unwrap();
    assert_matches!(renewed, Renewal::Renewed { .. });
    assert_eq!(a.inspect(None).await.unwrap()[0].waiters.len(), 2);
    assert_eq!(release(&a, &mine).await, Release::Released);

    within(ms(1000), "the turn, by message", turn).await.unwrap().unwrap();
    gives_up.abort();
    assert_eq!(release(&b, &second).await, Release::Released);
    readers_permits_and_several(&a, &b).await;
    assert_matches!(a.force(&name("x"), None).await.unwrap(), Forced::Broken(_));
    assert_eq!(server.cli(&["ACL", "LOG"]), "", "nothing was refused");
}

async fn readers_permits_and_several(a: &Arc<dyn Store>, b: &Arc<dyn Store>) {
    let writer = take(a, "rw", TTL).await;
    let reader = claim_as("rw", TTL, Mode::Shared);
    let turn = queue(b, &reader).await;
    assert_matches!(a.downgrade(&writer).await.unwrap(), Renewal::Renewed { .. });
    within(ms(1000), "the reader, by message", turn).await.unwrap().unwrap();
    assert_eq!(a.inspect(Some(&name("rw"))).await.unwrap()[0].holders.len(), 2);
    assert_matches!(a.force(&name("rw"), None).await.unwrap(), Forced::Broken(_));

    let two = Mode::Permits { count: 2, of: 2 };
    let one = Mode::Permits { count: 1, of: 2 };
    let holder = claim_as("sem", TTL, two);
    assert_matches!(a.claim(&holder, Patience::Once).await.unwrap(), Claimed::Granted(_));
    let waiter = claim_as("sem", TTL, one);
    let turn = queue(b, &waiter).await;
    assert_eq!(a.resize(&name("sem"), 3).await.unwrap(), Some(2));
    within(ms(1000), "the permit, by message", turn).await.unwrap().unwrap();
    assert_eq!(release(a, &holder).await, Release::Released);
    assert_eq!(release(b, &waiter).await, Release::Released);

    let several = claim_all(&["a", "b", "c"], TTL, Mode::Exclusive);
    assert_matches!(a.claim(&several, Patience::Once).await.unwrap(), Claimed::Granted(_));
    let renewed = a.renew(std::slice::from_ref(&several)).await.pop().unwrap().unwrap();
    assert_matches!(renewed, Renewal::Renewed { .. });
    assert_eq!(release(a, &several).await, Release::Released);
}

/// `ls`, `who` and `watch`, by a user of few permissions and on a replica.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn listing_needs_no_permission_to_write() {
    let master = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let replica = RedisServer::start();
    let holder = open(&master.url()).await.unwrap();
    take(&holder, "x", TTL).await;
    let change = Change::write(name("cell"), Expected::Absent, *b"word").unwrap();
    assert_matches!(holder.cells().unwrap().change(&change).await.unwrap(), Changed::Done(_));
    replica.cli(&["REPLICAOF", "127.0.0.1", &master.address().port().to_string()]);
    eventually(SOON, "the replica has it", || replica.cli(&["DBSIZE"]) == "2").await;
    let permissions = "~fencepost:* -@all +ping +info +time +scan +get +hgetall +pttl +zrange";
    assert!(PAGE.contains(permissions.split_once("-@all ").unwrap().1), "the page names them");

    for server in [&master, &replica] {
        let viewer = open(&with_user(server, permissions)).await.unwrap();
        assert_eq!(viewer.inspect(None).await.unwrap()[0].holders.len(), 1);
        assert_eq!(viewer.inspect(Some(&name("x"))).await.unwrap()[0].holders.len(), 1);
        let cell = viewer.cells().unwrap().read(&name("cell")).await.unwrap().unwrap();
        assert_eq!(&*cell.value, b"word");
        assert_eq!(viewer.cells().unwrap().read(&name("none")).await.unwrap().map(|cell| cell.version), None);
    }
    let error = open(&replica.url()).await.unwrap().claim(&claim("y", TTL), Patience::Once).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::Misconfigured, Applied::No), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn waiters_poll_where_messages_are_forbidden() {
    for forbidden in ["-subscribe", "-publish", "resetchannels"] {
        let server = RedisServer::start();
        let url = with_user(&server, &format!("~fencepost:* resetchannels &fencepost:* {COMMANDS} {forbidden}"));
        let a = open(&url).await.unwrap();
        let b = open(&url).await.unwrap();
        let mine = take(&a, "x", TTL).await;
        let first = claim("x", TTL);
        let second = claim("x", TTL);
        let turns = [queue(&b, &first).await, queue(&a, &second).await];
        assert_eq!(release(&a, &mine).await, Release::Released);
        let [turn, next] = turns;
        within(ms(1500), "the turn, by asking", turn).await.unwrap().unwrap();
        assert_eq!(release(&b, &first).await, Release::Released);
        within(ms(1500), "the next turn, by asking", next).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_waiter_gets_its_turn_on_a_server_without_messages() {
    for command in ["SUBSCRIBE", "PUBLISH"] {
        let server = RedisServer::start_with(&["--rename-command", command, "renamed"]);
        let a = open(&server.url()).await.unwrap();
        let b = open(&server.url()).await.unwrap();
        let mine = take(&a, "x", TTL).await;
        let turn = queue(&b, &claim("x", TTL)).await;
        assert_eq!(release(&a, &mine).await, Release::Released);
        within(ms(1500), command, turn).await.unwrap().unwrap();
    }
}

/// The queue records that these waiters get messages, but no message reaches them any more.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_waiters_who_queued_before_messages_were_forbidden_get_their_turn() {
    let server = RedisServer::start();
    let url = with_user(&server, &format!("~fencepost:* resetchannels &fencepost:* {COMMANDS}"));
    let a = open(&url).await.unwrap();
    let b = open(&url).await.unwrap();
    let mine = take(&a, "x", TTL).await;
    let mut turns = Vec::new();
    for _ in 0..3 {
        let waiter = claim("x", TTL);
        let turn = queue(&b, &waiter).await;
        let store = b.clone();
        turns.push(tokio::spawn(async move {
            turn.await.unwrap().unwrap();
            release(&store, &waiter).await
        }));
    }

    with_user(&server, "-subscribe -publish");
    server.cli(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    assert_eq!(release(&a, &mine).await, Release::Released);

    // The waiter that claims again first may go first, since the others were out of reach at that moment.
    for turn in turns {
        assert_eq!(within(SOON, "the turn, by asking", turn).await.unwrap(), Release::Released);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn w1_a_client_listens_once_messages_are_allowed() {
    let server = RedisServer::start();
    let url = with_user(&server, "~* &* +@all -subscribe");
    let a = open(&url).await.unwrap();
    let b = open(&url).await.unwrap();
    let mine = take(&a, "x", TTL).await;
    let wanted = claim("x", TTL);
    let turn = queue(&b, &wanted).await;
    with_user(&server, "+subscribe");
    let channels = || server.cli(&["PUBSUB", "CHANNELS", "fencepost:wake:*"]).lines().count();
    eventually(SOON * 3, "both listen", || channels() == 2).await;
    let mode = || server.cli(&["HGET", "fencepost:{x}:waiters", &wanted.owner().to_string()]);
    eventually(SOON, "the queue records that the waiter listens", || mode().starts_with('s')).await;
    assert_eq!(release(&a, &mine).await, Release::Released);
    within(ms(1000), "the turn, by message", turn).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_missing_permissions_are_named_at_once() {
    let server = RedisServer::start();
    let url = with_user(&server, &format!("~other:* &* {COMMANDS}"));
    let store = open(&url).await.unwrap();
    let error = store.claim(&claim("x", TTL), Patience::Queue).await.unwrap_err();
    assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::No), "{error}");
    let url = with_user(&server, "~fencepost:* resetkeys ~fencepost:* -evalsha -eval");
    let store = open(&url).await.unwrap();
    let error = store.release(&claim("x", TTL).holding).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn c4_a_wrong_password_is_refused_and_not_repeated() {
    let server = RedisServer::start_with(&["--requirepass", "s3cret"]);
    let port = server.address().port();
    for url in [
        format!("redis://:hunter2@127.0.0.1:{port}"),
        format!("redis://nobody:hunter2@127.0.0.1:{port}"),
        format!("redis://127.0.0.1:{port}"),
    ] {
        let error = within(SOON, "the refusal", open(&url)).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::PermissionDenied, Applied::No), "{error}");
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
    }
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    std::fs::write(&file, "s3cret\n").unwrap();
    let store = open(&format!("redis://127.0.0.1:{port}?password_file={}", file.display())).await.unwrap();
    take(&store, "x", TTL).await;
}

/// One thread, so all releases but the first one meet in a batch.
#[tokio::test]
#[ignore = "needs Redis"]
async fn o3_a_batch_that_may_not_delete_reports_no_release() {
    let server = RedisServer::start();
    let store = open(&with_user(&server, &format!("~fencepost:* &fencepost:* {COMMANDS} -del"))).await.unwrap();
    let mut held = Vec::new();
    for lock in ["a", "b", "c"] {
        held.push(take(&store, lock, TTL).await);
    }
    for answer in futures_util::future::join_all(held.iter().map(|claim| store.release(&claim.holding))).await {
        answer.expect_err("the lock is still held");
    }
}
