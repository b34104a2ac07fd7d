//! Renewal, release and force.

use std::assert_matches;

use fencepost_core::{
    claim::{Claimed, Forced, LossReason, Mode, Patience, Release, Renewal},
    error::ErrorKind,
    fence::Fence,
};
use fencepost_servers::RedisServer;

use super::{SOON, TTL, claim, claim_all, claim_as, client, losses, ms, name, queue, release, renewed, take, within};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_claim_can_be_repeated_held_or_queued() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let mine = take(&store, "x", TTL).await;
    let again = store.claim(&mine, Patience::Queue).await.unwrap();
    assert!(matches!(again, Claimed::Granted(_)), "{again:?}");
    let second = claim("x", TTL);
    let third = claim("x", TTL);
    for ahead in [0, 1, 0, 1] {
        let waiter = if ahead == 0 { &second } else { &third };
        let Claimed::Queued(busy) = store.claim(waiter, Patience::Queue).await.unwrap() else { panic!("queued") };
        assert_eq!(busy.ahead, Some(ahead));
        assert_eq!(busy.holder.unwrap().owner, Some(mine.holding.owner));
    }
}

/// Reports: <https://github.com/redisson/redisson/issues/6303>, <https://github.com/redisson/redisson/issues/6483>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn r1_one_bad_key_disturbs_no_other_lease() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let mut claims = Vec::new();
    for i in 0..450 {
        claims.push(take(&store, &format!("x{i}"), TTL).await);
    }

    server.cli(&["DEL", "fencepost:{x7}"]);
    server.cli(&["LPUSH", "fencepost:{x7}", "a"]);
    server.cli(&["SET", "fencepost:{x300}", "somebody else's"]);
    server.cli(&["DEL", "fencepost:{x301}"]);
    server.cli(&["CONFIG", "RESETSTAT"]);
    let answers = store.renew(&claims).await;
    assert_eq!(answers.len(), 450);

    for (i, answer) in answers.into_iter().enumerate() {
        match (i, answer) {
            (7 | 300, Err(error)) => assert_eq!(error.kind(), ErrorKind::ForeignValue),
            (301, answer) => assert_eq!(answer.unwrap(), Renewal::Lost(LossReason::Deleted)),
            (_, answer) => assert!(matches!(answer, Ok(Renewal::Renewed { .. })), "{i}: {answer:?}"),
        }
    }

    // 450 leases in three commands.
    let scripts = server.calls("evalsha") + server.calls("eval");
    assert!(scripts <= 6, "{scripts} scripts");
}

/// Report: <https://github.com/ionelmc/python-redis-lock/issues/73>.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn t3_a_lock_without_expiry_gets_one_again() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let mine = take(&store, "x", TTL).await;
    let left = || server.cli(&["PTTL", "fencepost:{x}"]).parse::<i64>().unwrap();
    server.cli(&["PERSIST", "fencepost:{x}"]);
    assert_eq!(left(), -1);
    assert_matches!(renewed(&store, &mine).await.unwrap(), Renewal::Renewed { .. });
    assert!(left() > 0);
    // If the holder is dead, the next claim restores the expiry.
    server.cli(&["PERSIST", "fencepost:{x}"]);
    let Claimed::Busy(busy) = store.claim(&claim("x", TTL), Patience::Once).await.unwrap() else { panic!("busy") };
    assert!(busy.holder.unwrap().expires_in.unwrap() <= TTL);
    assert!(left() > 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn l4_a_holder_is_notified_at_once_that_its_lock_was_broken() {
    let server = RedisServer::start();
    let holder = client(&server).await;
    let admin = client(&server).await;
    let waiting = client(&server).await;
    let mut losses = losses(&holder);
    let mine = take(&holder, "x", TTL).await;
    assert_eq!(admin.force(&name("y"), None).await.unwrap(), Forced::NotHeld);
    assert_eq!(admin.force(&name("x"), Fence::new(1)).await.unwrap(), Forced::OtherFence(None));

    let turn = queue(&waiting, &claim("x", TTL)).await;
    super::eventually(SOON, "the holder listens", || server.cli(&["PUBSUB", "CHANNELS"]).lines().count() == 2).await;
    let Forced::Broken(Some(was)) = admin.force(&name("x"), None).await.unwrap() else { panic!("broken") };
    assert_eq!(was.owner, Some(mine.holding.owner));
    let loss = within(SOON, "the holder is notified", losses.recv()).await.unwrap();
    assert_eq!(loss, (mine.holding.owner, LossReason::Deleted));
    within(SOON, "the waiter's turn", turn).await.unwrap().unwrap();
    assert_eq!(release(&holder, &mine).await, Release::HeldByOther);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn several_locks_are_one_script_and_one_that_is_held_is_named() {
    let server = RedisServer::start();
    let a = client(&server).await;
    let b = client(&server).await;
    let several = |locks: &[&str]| claim_all(locks, TTL, Mode::Exclusive);
    let held = take(&b, "y", TTL).await;
    for patience in [Patience::Once, Patience::Queue] {
        let busy = a.claim(&several(&["x", "y", "z"]), patience).await.unwrap();
        let Claimed::Busy(busy) = busy else { panic!("y is held: {busy:?}") };
        assert_eq!((busy.lock, busy.holder.unwrap().owner), (Some(name("y")), Some(held.holding.owner)));
    }
    assert_eq!(server.cli(&["KEYS", "*"]), "fencepost:{y}", "nothing was taken");
    assert_eq!(release(&b, &held).await, Release::Released);

    let calls = || server.calls("evalsha") + server.calls("eval");
    let all = several(&["x", "y", "z"]);
    let before = calls();
    assert_matches!(a.claim(&all, Patience::Once).await.unwrap(), Claimed::Granted(_));
    assert_eq!(calls(), before + 1, "one round trip for all");
    // A repeated claim gets the same reply. The loss of one lock is the loss of all.
    assert_matches!(a.claim(&all, Patience::Once).await.unwrap(), Claimed::Granted(_));
    assert_matches!(b.force(&name("y"), None).await.unwrap(), Forced::Broken(_));
    assert_eq!(renewed(&a, &all).await.unwrap(), Renewal::Lost(LossReason::Deleted));
    assert_eq!(release(&a, &all).await, Release::AlreadyExpired);
    assert_eq!(server.cli(&["KEYS", "*"]), "");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_lost_expiry_of_readers_ends_none_of_them_early() {
    let server = RedisServer::start();
    let store = client(&server).await;
    let long = claim_as("x", TTL, Mode::Shared);
    let short = claim_as("x", ms(1500), Mode::Shared);
    for reader in [&long, &short] {
        assert_matches!(store.claim(reader, Patience::Once).await.unwrap(), Claimed::Granted(_));
    }
    server.cli(&["PERSIST", "fencepost:{x}"]);
    // The shorter lease's renewal must not give the key that lease's end.
    assert_matches!(renewed(&store, &short).await.unwrap(), Renewal::Renewed { .. });
    let left: u64 = server.cli(&["PTTL", "fencepost:{x}"]).parse().unwrap();
    assert!(left > 20_000, "{left} ms");
    assert_eq!(release(&store, &short).await, Release::Released);
    assert_eq!(release(&store, &long).await, Release::Released);
    assert_eq!(server.cli(&["KEYS", "*"]), "");
}
