//! Claims and releases that share a pipeline. Each test has one thread and forces the fast path, so requests that it
//! sends together are one batch.

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claimed, Patience, Release},
    claim_path::ClaimPath,
    error::{Applied, ErrorKind},
    fence::clock::{Tag, tag_of, tick_of},
    store::Store,
};
use fencepost_servers::{RedisServer, StrayReplies};

use super::{
    SOON, TTL, claim, eventually,
    fences::{fenced, fenced_at, granted},
    open,
    permissions::{COMMANDS, with_user},
    release, take,
};

async fn batching(url: &str) -> Arc<dyn Store> {
    ClaimPath::Fast.force();
    open(url).await.unwrap()
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn c4_each_request_of_a_batch_has_its_own_outcome_within_the_documented_acl() {
    let server = RedisServer::start();
    let store = batching(&with_user(&server, &format!("~fencepost:* &fencepost:* {COMMANDS}"))).await;
    let (held, overwritten, _) =
        tokio::join!(take(&store, "held", TTL), take(&store, "a", TTL), take(&store, "busy", TTL));
    server.cli(&["SET", "fencepost:{a}", "somebody else's"]);
    server.cli(&["RPUSH", "fencepost:{list}", "somebody else's"]);

    let [expired, free, busy, list] = ["expired", "free", "busy", "list"].map(|lock| claim(lock, TTL));
    let (expired, busy, held, list, overwritten, free) = tokio::join!(
        release(&store, &expired),
        store.claim(&busy, Patience::Once),
        release(&store, &held),
        store.claim(&list, Patience::Once),
        store.release(&overwritten.holding),
        store.claim(&free, Patience::Once),
    );
    assert_eq!([expired, held], [Release::AlreadyExpired, Release::Released]);
    assert_matches!((busy.unwrap(), free.unwrap()), (Claimed::Busy(_), Claimed::Granted(_)));

    for error in [list.unwrap_err(), overwritten.unwrap_err()] {
        assert_eq!((error.kind(), error.applied()), (ErrorKind::ForeignValue, Applied::No), "{error}");
    }
    assert_eq!(server.cli(&["EXISTS", "fencepost:{held}"]), "0");
    assert_eq!(server.cli(&["ACL", "LOG"]), "", "nothing was refused");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn f1_claims_with_fences_share_a_script_and_each_has_its_own_outcome() {
    const AHEAD: u64 = 60_000_000_000_000;
    let server = RedisServer::start();
    ClaimPath::Fast.force();
    let store = fenced_at(&with_user(&server, &format!("~fencepost:* &fencepost:* {COMMANDS}"))).await;
    let [held, other, busy, ahead, list] = ["held", "busy", "busy", "ahead", "list"].map(|lock| claim(lock, TTL));
    tokio::join!(granted(&*store, &held), granted(&*store, &other));
    assert_eq!(server.calls("eval") + server.calls("evalsha"), 1);

    server.cli(&["SET", "fencepost:{ahead}:fence", &format!("{AHEAD} 000007")]);
    server.cli(&["RPUSH", "fencepost:{list}", "somebody else's"]);
    let long = claim("long", Duration::from_secs(3600));
    let (ahead, busy, held, list, fence) = tokio::join!(
        granted(&*store, &ahead),
        store.claim(&busy, Patience::Once),
        store.release(&held.holding),
        store.claim(&list, Patience::Once),
        granted(&*store, &long),
    );
    assert_eq!((tick_of(ahead), held.unwrap()), (AHEAD + 1, Release::Released));
    assert_matches!(busy, Ok(Claimed::Busy(_)));
    assert_eq!(list.unwrap_err().kind(), ErrorKind::ForeignValue);
    assert_eq!(tag_of(fence), Tag::of(long.owner()).get());
    assert_eq!(server.cli(&["GET", "fencepost:{long}:fence"]), format!("{} {:06}", tick_of(fence), tag_of(fence)));
    let holder = &store.inspect(Some(long.name())).await.unwrap()[0].holders[0];
    assert_eq!((holder.owner, holder.fence), (Some(*long.owner()), Some(fence)));
    assert!(holder.expires_in > Some(TTL), "{holder:?}");
    assert_eq!(server.cli(&["ACL", "LOG"]), "", "nothing was refused");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn claims_with_fences_go_on_after_the_server_has_forgotten_their_script() {
    let server = RedisServer::start();
    ClaimPath::Fast.force();
    let store = fenced(&server).await;
    let mut scripts = Vec::new();
    for round in 0..4 {
        if round == 1 {
            server.cli(&["SCRIPT", "FLUSH"]);
        }
        server.cli(&["CONFIG", "RESETSTAT"]);
        let [a, b] = ["a", "b"].map(|lock| claim(&format!("{lock}{round}"), TTL));
        tokio::join!(granted(&*store, &a), granted(&*store, &b));
        scripts.push([server.calls("eval"), server.calls("evalsha")]);
    }
    assert_eq!(scripts[2..], [[1, 0], [0, 1]]);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn batches_go_on_after_the_server_has_forgotten_their_script() {
    let server = RedisServer::start();
    let store = batching(&server.url()).await;
    let mut scripts = Vec::new();
    for round in 0..5 {
        if round == 2 {
            server.cli(&["SCRIPT", "FLUSH"]);
        }
        let (a, b) = tokio::join!(take(&store, "a", TTL), take(&store, "b", TTL));
        server.cli(&["CONFIG", "RESETSTAT"]);
        let other = round.to_string();
        let (a, b, _) = tokio::join!(release(&store, &a), release(&store, &b), take(&store, &other, TTL));
        assert_eq!([a, b], [Release::Released; 2]);
        scripts.push([server.calls("eval"), server.calls("evalsha")]);
    }
    assert_eq!([scripts[0], scripts[1], scripts[3], scripts[4]], [[1, 0], [0, 1], [1, 0], [0, 1]]);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn o2_the_replies_to_another_batch_are_an_unknown_outcome_and_end_the_connection() {
    let server = RedisServer::start();
    for operation in ["claim", "release", "fenced"] {
        let relay = StrayReplies::before(server.address()).await.unwrap();
        let url = format!("redis://{}", relay.address);
        ClaimPath::Fast.force();
        let store: Arc<dyn Store> = if operation == "fenced" { fenced_at(&url).await } else { batching(&url).await };
        let direct = open(&server.url()).await.unwrap();
        let ask = async |lock: &str| match operation {
            "release" => store.release(&take(&direct, lock, TTL).await.holding).await.map(drop),
            _ => store.claim(&claim(&format!("{lock}/{operation}"), TTL), Patience::Once).await.map(drop),
        };

        server.cli(&["CONFIG", "RESETSTAT"]);
        store.claim(&claim(operation, TTL), Patience::Once).await.unwrap();
        // The listener publishes a greeting on the connection for commands. That must not happen during the recording.
        eventually(SOON, "it listens", || server.calls("publish") > 0).await;
        ask(StrayReplies::RECORDED).await.unwrap();
        let error = ask(StrayReplies::REPLAYED).await.expect_err(operation);
        assert_eq!(error.applied(), Applied::Unknown, "{error}");
        eventually(SOON, "the connection ends", || !relay.has_misled_connection()).await;
    }
}
