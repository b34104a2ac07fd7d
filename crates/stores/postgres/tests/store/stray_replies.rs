//! Replies that belong to another request. PgBouncer 1.18 delivers them after a client has left with several
//! statements in flight. `FENCEPOST_KILLS=1000` runs the long version.

use std::net::SocketAddr;

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claimed, Patience},
    error::Applied,
    store::Store,
};
use fencepost_servers::{Network, PgBouncer, StrayReplies};
use tokio::task::JoinSet;
use tokio_postgres::{NoTls, types::Type};

use super::*;

fn url(address: SocketAddr) -> String {
    format!("postgres://postgres@{address}/postgres?sslmode=disable")
}

fn kills() -> u32 {
    std::env::var("FENCEPOST_KILLS").map_or(40, |kills| kills.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn o2_the_reply_to_another_request_is_an_unknown_outcome_and_ends_the_connection() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 2, &[]);
    let direct = client(&server).await;
    let routes = [(server.address(), "lease"), (server.address(), "session"), (pooler.address(), "lease")];
    for (address, mode) in routes {
        for operation in ["claim", "renew", "check", "cell"] {
            let relay = StrayReplies::before(address).await.unwrap();
            let ask = async |store: &Arc<dyn Store>, lock: &str| {
                let lock = format!("{lock} {address} {mode} {operation}");
                match operation {
                    "claim" => store.claim(&claim(&lock, TTL), Patience::Once).await.map(drop),
                    "renew" => renewed(store, &take(&direct, &lock, TTL).await).await.map(drop),
                    "check" => store.inspect(Some(take(&direct, &lock, TTL).await.name())).await.map(drop),
                    _ => store
                        .cells()
                        .unwrap()
                        .change(&Change::write(name(&lock), Expected::Absent, *b"x").unwrap())
                        .await
                        .map(drop),
                }
            };

            // The relay cannot tell replies apart, so it needs a connection with no other request for the recording.
            // With `mode=session`, the listener's regular checks share the connection of claims and renewals.
            ask(&open(&url(relay.address)).await.unwrap(), StrayReplies::RECORDED).await.unwrap();
            let misled = open(&format!("{}&mode={mode}", url(relay.address))).await.unwrap();
            let error = ask(&misled, StrayReplies::REPLAYED).await.expect_err(operation);
            assert_eq!(error.applied(), Applied::Unknown, "{error}");
            eventually(SOON, "the connection ends", async || !relay.has_misled_connection()).await;
        }
    }
}

/// Only a row can repeat the tag of its request, so this reply has no wrong tag.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn o2_a_stray_reply_without_rows_ends_the_connection_of_a_claim() {
    let server = migrated(&[]).await;
    let relay = StrayReplies::before(server.address()).await.unwrap();
    let other = connected(&url(relay.address)).await;
    other.query_typed("SELECT $1 WHERE false", &[(&StrayReplies::RECORDED, Type::TEXT)]).await.unwrap();
    let store = open(&url(relay.address)).await.unwrap();
    let error = store.claim(&claim(StrayReplies::REPLAYED, TTL), Patience::Once).await.unwrap_err();
    assert_eq!(error.applied(), Applied::Unknown, "{error}");
    eventually(SOON, "the connection ends", async || !relay.has_misled_connection()).await;
}

/// No row says that a cell is absent, and an error says that nothing was applied.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn c2_a_stray_reply_without_rows_is_not_believed_behind_a_pooler() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 2, &[]);
    for foreign in ["SELECT $1 WHERE false", "SELECT $1::integer"] {
        let relay = StrayReplies::before(pooler.address()).await.unwrap();
        let other = connected(&url(relay.address)).await;
        let _ = other.query_typed(foreign, &[(&StrayReplies::RECORDED, Type::TEXT)]).await;
        let store = open(&url(relay.address)).await.unwrap();
        let error = store.cells().unwrap().read(&name(StrayReplies::REPLAYED)).await.expect_err(foreign);
        assert_eq!(error.applied(), Applied::Unknown, "{error}");
    }
}

/// Takes eight locks without waiting for the replies, and hangs up after the first reply.
async fn die_with_statements_in_flight(url: &str) {
    const TAKE: &str =
        "SELECT fencepost.take('other', $1, 'an owner of 20 bytes', 9000, '{}', 1, 'once', false, false)";
    let (bystander, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    let take = async |lock: u8| bystander.query_typed(TAKE, &[(&lock.to_string(), Type::TEXT)]).await;
    tokio::select! {
        _ = connection => {}
        _ = futures_util::future::select_all((0..8).map(|lock| Box::pin(take(lock)))) => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn o2_a_bystander_that_dies_behind_a_pooler_causes_no_double_grant() {
    let server = migrated(&[]).await;
    take(&client(&server).await, "held", TTL * 60).await;
    let pooler = PgBouncer::before(server.address(), 1, &[]);
    let url = url(pooler.address());

    let rival = answered(SOON, "it opens", async || open(&url).await).await;
    let mut double_grants = 0;
    let mut refusals = 0;

    for _ in 0..kills() {
        let trying = async {
            for _ in 0..6 {
                match rival.claim(&claim("held", TTL), Patience::Once).await {
                    Ok(Claimed::Granted(_)) => double_grants += 1,
                    Ok(_) => refusals += 1,
                    Err(_) => tokio::time::sleep(ms(5)).await,
                }
            }
        };
        tokio::join!(trying, die_with_statements_in_flight(&url));
    }
    println!("{double_grants} double grants and {refusals} refusals in {} kills", kills());
    assert!(double_grants == 0 && refusals > 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn c1_a_client_that_dies_leaves_no_reply_for_other_programs_in_the_pool() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 1, &[]);
    let other = connected(&url(pooler.address())).await;

    for kill in 0..kills() {
        let network = Network::before(pooler.address()).await.unwrap();
        let store = open(&url(network.address)).await.unwrap();
        let mut tasks = JoinSet::new();
        for task in 0..8 {
            let store = store.clone();
            let reader = claim_as(&format!("{kill} {task}"), TTL, fencepost_core::claim::Mode::Shared);
            // Half of them give up early.
            let patience = if task % 2 == 0 { SOON } else { ms(1) };
            tasks.spawn(async move { tokio::time::timeout(patience, store.claim(&reader, Patience::Once)).await });
        }

        tasks.join_next().await;
        let reply = async { other.query_typed_one("SELECT $1", &[(&kill, Type::OID)]).await };
        let (reply, ()) = tokio::join!(reply, network.vanish());
        assert_eq!(reply.unwrap().get::<_, u32>(0), kill);
    }
}
