//! What `fencepost::sqlx::fenced` sends to PostgreSQL.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use fencepost::sqlx::{Error, Row, fenced};
use sqlx::{Postgres, query};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::{
    open,
    table_faults::{one_connection, shop},
    tables::take,
};

const SALE: [&str; 3] = [
    "SELECT sold FROM items WHERE id = $1",
    "UPDATE items SET sold = sold + 1 WHERE id = $1",
    "INSERT INTO sales VALUES ($1)",
];
/// A `Sync` message alone.
const PING: &[u8] = b"S\0\0\0\x04";

/// For each round trip, the bytes that the client has sent.
type Requests = Arc<Mutex<Vec<Vec<u8>>>>;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_fenced_transaction_adds_four_requests_for_any_number_of_rows() {
    let server = shop().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("postgres://postgres@{}/postgres?sslmode=disable", listener.local_addr().unwrap());
    let requests = Requests::default();
    tokio::spawn(relay(listener, server.address(), requests.clone()));
    let pool = one_connection::<Postgres>(&url).await;

    let locks = open("requests").await;
    let leases = [take(&locks, "items/1").await, take(&locks, "items/2'; --").await];
    let rows = [Row::new(&leases[0], "items").key("id", 1), Row::new(&leases[1], "items").key("id", 2)];
    let sell = async |count: usize| {
        let sale = fenced(&pool, &rows[..count], async |db| {
            for statement in SALE {
                query(statement).bind(1).execute(&mut *db).await?;
            }
            Ok::<_, Error>(())
        });
        sale.await.unwrap();
        while pool.num_idle() == 0 {
            tokio::task::yield_now().await;
        }
        std::mem::take(&mut *requests.lock().unwrap())
    };
    sell(1).await; // prepares the statements

    for count in [1, 2] {
        let (pings, sent): (Vec<_>, Vec<_>) = sell(count).await.into_iter().partition(|request| request == PING);
        assert_eq!((sent.len(), pings.len()), (SALE.len() + 4, 2), "{count} rows");
    }
}

/// Serves one client.
async fn relay(listener: TcpListener, server: SocketAddr, requests: Requests) -> io::Result<()> {
    let (mut client, _) = listener.accept().await?;
    let mut server = TcpStream::connect(server).await?;
    let mut request = Vec::new();

    loop {
        let mut up = [0; 4096];
        let mut down = [0; 4096];
        tokio::select! {
            Ok(length @ 1..) = client.read(&mut up) => {
                request.extend(&up[..length]);
                server.write_all(&up[..length]).await?;
            }
            Ok(length @ 1..) = server.read(&mut down) => {
                if !request.is_empty() {
                    requests.lock().unwrap().push(std::mem::take(&mut request));
                }
                client.write_all(&down[..length]).await?;
            }
            else => return Ok(()),
        }
    }
}
