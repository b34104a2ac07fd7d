//! `mode=session`. With `TTL`, which is longer than a test, only the end of a session frees a lock.

use std::{assert_matches, sync::Arc};

use fencepost_core::{
    claim::{Claimed, Holding, LossReason, Mode, Patience, Renewal},
    store::Store,
};
use fencepost_servers::MysqlServer;

use super::{SOON, TTL, client, open, steps::*};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_killed_connection_frees_its_locks_and_tells_their_holder() {
    let server = MysqlServer::start();
    let session = in_session(&server).await;
    let leases = client(&server).await;
    let mut losses = losses(&session);
    let held = [claim("awaited", TTL), claim("tried", TTL), claim_as("read", TTL, Mode::Shared)];
    let first = granted(&session, &held[0]).await;
    granted(&session, &held[1]).await;
    granted(&session, &held[2]).await;
    _ = session.release(&Holding::exclusive(name("mistaken"), *held[1].owner())).await.unwrap();
    session.detach(&*take(&session, "detached", TTL).await).await.unwrap();
    assert!(is_busy(&leases, "tried").await && is_busy(&leases, "read").await);
    let turn = queue(&leases, &claim("awaited", TTL)).await;

    kill(&server, &session_of(&leases, "tried").await).await;
    assert!(within(SOON, "the turn comes", turn).await.unwrap().unwrap().fence > first.fence);
    for _ in &held {
        let (owner, reason) = within(SOON, "the holder hears", losses.recv()).await.unwrap();
        assert!(reason == LossReason::SessionExpired && held.iter().any(|claim| *claim.owner() == owner));
    }
    assert_matches!(renewed(&leases, &held[1]).await, Ok(Renewal::Lost(_)), "no other client revives it");
    assert_eq!(renewed(&session, &held[1]).await.unwrap(), Renewal::Lost(LossReason::SessionExpired));
    assert!(leases.inspect(Some(&name("tried"))).await.unwrap().is_empty());
    take(&leases, "tried", TTL).await;
    take(&leases, "read", TTL).await;
    assert!(is_busy(&session, "tried").await, "a lease excludes a session");
    assert!(is_busy(&leases, "detached").await && losses.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn no_grant_names_a_session_that_has_ended() {
    let server = MysqlServer::start();
    let session = in_session(&server).await;
    let other = in_session(&server).await;
    // A client that holds nothing finds out during its next claim.
    let earlier = take(&session, "x", TTL).await;
    let ended = session_of(&other, "x").await;
    _ = release(&session, &earlier).await;
    kill(&server, &ended).await;
    take(&session, "x", TTL).await;
    assert!(is_busy(&other, "x").await);

    // A waiter takes a new place.
    let holder = take(&other, "y", TTL).await;
    let turn = queue(&session, &claim("y", TTL)).await;
    kill(&server, &session_of(&other, "x").await).await;
    let waits = async || other.inspect(Some(&name("y"))).await.unwrap()[0].waiters.len() == 1;
    eventually(SOON, "it waits again", waits).await;
    _ = release(&other, &holder).await;
    within(SOON, "the turn comes", turn).await.unwrap().unwrap();
    assert!(is_busy(&other, "y").await);

    // A claim is repeated on a new connection, while the server still has the first one.
    granted(&session, &*take(&other, "z", TTL).await).await;
    assert_eq!(session_of(&other, "z").await, session_of(&other, "y").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn sessions_end_when_the_server_restarts_or_steps_down() {
    let server = MysqlServer::start();
    let session = in_session(&server).await;
    let leases = client(&server).await;
    let mut losses = losses(&session);
    let before = claim("x", TTL);
    let after = claim("x", TTL);
    let first = granted(&session, &before).await;
    take(&leases, "lease", TTL).await;
    server.kill();
    let loss = within(SOON, "the holder hears while the server is down", losses.recv()).await;
    assert_eq!(loss, Some((*before.owner(), LossReason::SessionExpired)));
    server.launch();
    assert!(granted(&session, &after).await.fence > first.fence);
    assert!(is_busy(&leases, "x").await && is_busy(&session, "lease").await);

    server.sql("SET GLOBAL read_only = ON");
    let loss = within(SOON, "the holder hears of a failover", losses.recv()).await;
    assert_eq!(loss, Some((*after.owner(), LossReason::SessionExpired)));
    leases.claim(&claim("x", TTL), Patience::Once).await.expect_err("a replica cannot tell whether a session lives");
}

/// The waiter sees the session of the first reader end, while nobody leaves the queue.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_waiter_stays_calm_after_one_of_two_readers_has_gone() {
    let server = MysqlServer::start();
    let gone = in_session(&server).await;
    let staying = in_session(&server).await;
    let waiter = client(&server).await;
    let first = claim_as("x", TTL, Mode::Shared);
    granted(&gone, &first).await;
    granted(&staying, &claim_as("x", TTL, Mode::Shared)).await;
    let _turn = queue(&waiter, &claim("x", TTL)).await;
    _ = release(&gone, &first).await;
    gone.close().await;
    let questions =
        || server.sql("SHOW GLOBAL STATUS LIKE 'Questions'")[0].replace("Questions", "").trim().parse::<u32>().unwrap();
    tokio::time::sleep(ms(500)).await;
    let before = questions();
    tokio::time::sleep(ms(1000)).await;
    let asked = questions() - before;
    assert!(asked < 80, "{asked} statements in a second");
}

/// As after a claim that nobody polls, or a cancelled one whose release fails.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn c1_a_grant_that_nobody_renews_ends_although_its_session_lives() {
    let server = MysqlServer::start();
    let store = in_session(&server).await;
    take(&store, "forgotten", ms(500)).await;
    granted_again(&client(&server).await, &claim("forgotten", TTL), SOON).await;
}

async fn in_session(server: &MysqlServer) -> Arc<dyn Store> {
    open(&format!("{}?mode=session", server.url())).await.unwrap()
}

async fn is_busy(store: &Arc<dyn Store>, lock: &str) -> bool {
    matches!(store.claim(&claim(lock, TTL), Patience::Once).await.unwrap(), Claimed::Busy(_))
}

/// The session of a lock's holder, which people do not see.
async fn session_of(store: &Arc<dyn Store>, lock: &str) -> String {
    let holder = store.inspect(Some(&name(lock))).await.unwrap().remove(0).holders.remove(0);
    assert_eq!(holder.claimant.own_labels().count(), 0);
    holder.claimant.session().unwrap().to_owned()
}

async fn kill(server: &MysqlServer, session: &str) {
    let connection = || server.sql(&format!("SELECT IS_USED_LOCK('fencepost {session}')")).remove(0);
    server.sql(&format!("KILL {}", connection()));
    eventually(SOON, "the connection ends", async || connection() == "NULL").await;
}
