//! `transaction_once` behind a pooler, when its caller hangs up, and when its connection is cut.

use std::time::Duration;

use fencepost::{Wait, sqlx::transaction_once};
use fencepost_servers::{PgBouncer, manual};
use futures_util::future::join_all;
use sqlx::{Connection, PgConnection, Postgres};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::{count, insert, order, shop, until_somebody_waits};
use crate::table_faults::{PATIENCE, one_connection};

include!("../recipes/pgbouncer_pool.rs");

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn the_manuals_pool_works_behind_pgbouncer() {
    let recipe = include_str!("../recipes/pgbouncer_pool.rs");
    assert_eq!(manual::example("languages/rust.md", recipe), recipe);
    let (server, _) = shop().await;
    let pooler = PgBouncer::before(server.address(), 2, &[]);
    let pool = connect(&pooler.url("postgres")).await.unwrap();

    let call = |n: u32| tokio::spawn(order(pool.clone(), transaction_once(&(n / 4).to_string()).wait(Wait::Forever)));
    for outcome in join_all((0..80).map(call)).await {
        outcome.unwrap().unwrap();
    }
    assert_eq!(count(&server, "orders"), 20);
}

#[tokio::test]
#[ignore = "needs PostgreSQL; timed"]
async fn a_duplicate_that_has_hung_up_soon_gives_its_connection_back() {
    let (server, pool) = shop().await;
    let mut first = pool.begin().await.unwrap();
    transaction_once("k").run(&mut first, async |db| insert(db).await).await.unwrap();

    let small_pool = one_connection::<Postgres>(&server.url("postgres")).await;
    tokio::select! {
        outcome = order(small_pool.clone(), transaction_once("k").wait(Duration::from_secs(10))) => panic!("{outcome:?}"),
        () = until_somebody_waits(&pool) => {}
    }
    timeout(Duration::from_secs(5), order(small_pool, transaction_once("unrelated"))).await.unwrap().unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_order_is_placed_once_wherever_its_connection_is_cut() {
    let (server, pool) = shop().await;
    for packets in 0.. {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("postgres://postgres@{}/postgres?sslmode=disable", listener.local_addr().unwrap());
        let once = transaction_once(&packets.to_string()).wait(Wait::Forever);
        let attempt = async {
            let mut db = PgConnection::connect(&url).await?;
            let mut transaction = db.begin().await?;
            let id = once.clone().run(&mut transaction, async |db| insert(db).await).await?;
            transaction.commit().await?;
            Ok::<_, fencepost::sqlx::Error>(id)
        };
        let (first, ()) =
            timeout(PATIENCE, async { tokio::join!(attempt, relay(listener, server.address(), packets)) })
                .await
                .unwrap();

        let id = order(pool.clone(), once).await.unwrap();
        assert_eq!(count(&server, "orders"), packets + 1);
        if let Ok(first) = first {
            assert_eq!(first, id);
            assert!(packets > 10, "a call has more packets");
            break;
        }
    }
}

/// Passes this many packets on, in either direction, and then cuts the connection.
async fn relay(listener: TcpListener, server: std::net::SocketAddr, packets: u32) {
    let mut client = listener.accept().await.unwrap().0;
    let mut upstream = TcpStream::connect(server).await.unwrap();
    let (mut request, mut reply) = ([0; 8192], [0; 8192]);
    for _ in 0..packets {
        tokio::select! {
            length = client.read(&mut request) => match length {
                Ok(length @ 1..) => upstream.write_all(&request[..length]).await.unwrap(),
                _ => return,
            },
            Ok(length @ 1..) = upstream.read(&mut reply) => client.write_all(&reply[..length]).await.unwrap(),
        }
    }
}
