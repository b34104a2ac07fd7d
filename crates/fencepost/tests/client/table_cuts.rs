//! Cuts the connection of a fenced transaction at each of its requests, and compares the outcome with the database.

use std::{io, net::SocketAddr};

use fencepost::sqlx::{Error, Row};
use sqlx::{Executor, Postgres};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{
    open,
    table_faults::{PATIENCE, one_connection, shop},
};

/// The first byte of a simple query. The login and the pool's pings have others.
const QUERY: u8 = b'Q';

#[derive(Clone, Copy, Debug, PartialEq)]
enum Cut {
    BeforeRequest,
    /// The server gets the request only after the client has seen the cut.
    LateRequest,
    BeforeReply,
    InsideReply,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_database_agrees_with_the_outcome_wherever_the_connection_is_cut() {
    let server = shop().await;
    let locks = open("cuts").await;
    let state = || server.value("postgres", "SELECT (SELECT sum(sold) FROM items) || ' ' || count(*) FROM sales");
    let mut sales = 0;

    // The requests are `BEGIN`, the advance, the two of the work, the check and the commit.
    for place in 0..6 {
        for cut in [Cut::BeforeRequest, Cut::LateRequest, Cut::BeforeReply, Cut::InsideReply] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("postgres://postgres@{}/postgres?sslmode=disable", listener.local_addr().unwrap());
            let relay = tokio::spawn(relay(listener, server.address(), place, cut));
            let pool = one_connection::<Postgres>(&url).await;
            let sell = async || {
                let rows = [Row::of("items").key("id", 1)];
                let sale = locks.lock("items/1").run_fenced(&pool, rows, async |db| {
                    db.execute("UPDATE items SET sold = sold + 1 WHERE id = 1").await?;
                    Ok::<_, Error>(db.execute("INSERT INTO sales VALUES (1)").await?)
                });
                timeout(PATIENCE, sale).await.unwrap()
            };

            let error = sell().await.unwrap_err();
            assert_eq!(matches!(error, Error::CommitUnknown(_)), place == 5, "{place} {cut:?}: {error}");
            sell().await.expect("the next call works");
            sales += if place == 5 && cut != Cut::BeforeRequest { 2 } else { 1 };
            assert_eq!(state(), format!("{sales} {sales}"), "{place} {cut:?}: {error}");
            relay.abort();
        }
    }
}

/// Cuts its first connection, and lets the second one pass.
async fn relay(listener: TcpListener, server: SocketAddr, place: usize, cut: Cut) -> io::Result<()> {
    let mut client = listener.accept().await?.0;
    let mut upstream = TcpStream::connect(server).await?;
    let (mut request, mut reply) = ([0; 8192], [0; 8192]);
    let mut queries = 0;
    let length = loop {
        tokio::select! {
            Ok(length @ 1..) = client.read(&mut request) => {
                queries += usize::from(request[0] == QUERY);
                if queries > place {
                    break length;
                }
                upstream.write_all(&request[..length]).await?;
            }
            Ok(length @ 1..) = upstream.read(&mut reply) => client.write_all(&reply[..length]).await?,
        }
    };

    if cut == Cut::LateRequest {
        client.shutdown().await?;
    }
    if cut != Cut::BeforeRequest {
        upstream.write_all(&request[..length]).await?;
        let length = upstream.read(&mut reply).await?;
        if cut == Cut::InsideReply {
            client.write_all(&reply[..length / 2]).await?;
        }
    }
    drop((client, upstream));

    let mut client = listener.accept().await?.0;
    tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?).await.map(drop)
}
