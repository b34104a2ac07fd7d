//! Proxies that change the meaning of replies, mix them up, or answer by themselves.

use std::{assert_matches, io, net::SocketAddr, sync::Arc, time::Duration};

use fencepost_core::{
    cells::{Change, Changed, Expected},
    claim::{Claimed, Mode, Patience},
    error::{Applied, ErrorKind},
    mutex::Mutex,
    store::Store,
};
use fencepost_servers::MysqlServer;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{
    SOON, TTL, claim, claim_as, client, granted, is_renewed, name, open, passed, queue, release, renewed, status, take,
    within,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_count_of_found_rows_is_no_grant() {
    let server = MysqlServer::start();
    let (store, _) = behind_proxy(&server).await;
    let holder = take(&store, "x", TTL).await;
    assert_matches!(store.claim(&claim("x", TTL), Patience::Once).await.unwrap(), Claimed::Busy(_));
    assert!(is_renewed(&renewed(&store, &holder).await));
}

/// Each request gets the reply that the same request got before.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn the_reply_to_another_request_proves_nothing_and_ends_the_connection() {
    let server = MysqlServer::start();
    let (store, proxy) = behind_proxy(&server).await;
    let writer = claim("x", TTL);
    let reader = claim_as("y", TTL, Mode::Shared);
    let cell = Change::write(name("cell"), Expected::Absent, *b"x").unwrap();

    let ask = async |what| match what {
        "take" => store.claim(&writer, Patience::Once).await.map(drop),
        "renew" => renewed(&store, &writer).await.map(drop),
        "compare and set" => store.claim(&reader, Patience::Once).await.map(drop),
        "renew a reader" => renewed(&store, &reader).await.map(drop),
        "write a cell" => store.cells().unwrap().change(&cell).await.map(drop),
        "read a cell" => store.cells().unwrap().read(&cell.key).await.map(drop),
        _ => store.release(&writer.holding).await.map(drop),
    };

    let mut believed = Vec::new();
    for (what, statement) in [
        ("take", "INSERT INTO fencepost_locks"),
        ("renew", "UPDATE"),
        ("compare and set", "UPDATE"),
        ("renew a reader", "UPDATE"),
        ("write a cell", "UPDATE"),
        ("read a cell", "writer, expires_at"),
        ("release", "UPDATE"),
    ] {
        ask(what).await.unwrap();
        // Within the same millisecond, a repeat can leave the record as it is. The client then sends no change.
        tokio::time::sleep(Duration::from_millis(2)).await;
        let connections = {
            let mut proxy = proxy.lock();
            proxy.intercept = Some((statement, proxy.last_reply.clone()));
            proxy.connections
        };

        let outcome = ask(what).await.map_err(|error| error.applied());
        proxy.lock().intercept = None;
        store.inspect(None).await.unwrap();
        if outcome != Err(Applied::Unknown) || proxy.lock().connections == connections {
            believed.push((what, outcome));
        }
    }
    assert!(believed.is_empty(), "{believed:?}");
}

/// A reply has room only for a fence or a version near the client's own time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn f2_fences_and_versions_are_exact_on_a_server_with_a_wrong_clock() {
    let server = MysqlServer::start();
    server.sql("CREATE USER app; GRANT ALL ON test.* TO app");
    for time in ["1000000000", "DEFAULT", "2140000000"] {
        server.sql(&format!("SET GLOBAL init_connect = 'SET timestamp = {time}'"));
        let store = open(&server.url().replace("root@", "app@")).await.unwrap();
        let holder = claim("x", TTL);
        let fence = granted(&store, &holder).await.fence.unwrap();
        assert_eq!(server.sql("SELECT fence FROM fencepost_locks"), [fence.to_string()]);
        _ = release(&store, &holder).await;
        let changed =
            store.cells().unwrap().change(&Change::write(name(time), Expected::Absent, *b"x").unwrap()).await.unwrap();
        assert_eq!(changed, Changed::Done(store.cells().unwrap().read(&name(time)).await.unwrap().unwrap().version));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn c2_a_proxys_failover_is_worth_another_try_and_shows_no_values() {
    let server = MysqlServer::start();
    let (store, proxy) = behind_proxy(&server).await;
    for code in [1105_u16, 9002, 9005, 9007] {
        let error = [&[0xff], &code.to_le_bytes()[..], b"#HY000primary isn't serving: x'736563726574'"].concat();
        proxy.lock().intercept = Some(("INSERT", [&[error.len() as u8, 0, 0, 1], &error[..]].concat()));
        let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::Unknown), "{error}");
        assert!(error.to_string().contains("isn't serving") && !format!("{error:?}").contains("7365"), "{error}");
    }
}

/// A proxy can send each statement through another connection, so the client must leave no state in one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w1_behind_a_proxy_waiters_poll_and_nothing_is_prepared() {
    let server = MysqlServer::start();
    let (holding, _) = behind_proxy(&server).await;
    let (waiting, proxy) = behind_proxy(&server).await;
    server.sql("SET GLOBAL log_output = 'TABLE', general_log = ON");
    for _ in 0..12 {
        let holder = take(&holding, "x", TTL).await;
        let waiter = claim("x", TTL);
        let turn = queue(&waiting, &waiter).await;
        _ = release(&holding, &holder).await;
        within(SOON, "the turn comes", turn).await.unwrap().unwrap();
        _ = release(&waiting, &waiter).await;
    }
    assert!(!server.sql("SELECT argument FROM mysql.general_log").concat().contains("GET_LOCK"));
    assert_eq!((status(&server, "Com_stmt_prepare"), proxy.lock().connections), (0, 1));
}

/// A proxy that logs in with `CLIENT_FOUND_ROWS`, and greets with its own connection id.
#[derive(Default)]
struct Proxy {
    connections: usize,
    last_reply: Vec<u8>,
    /// A statement with this text gets this reply, and does not reach the server.
    intercept: Option<(&'static str, Vec<u8>)>,
}

async fn behind_proxy(server: &MysqlServer) -> (Arc<dyn Store>, Arc<Mutex<Proxy>>) {
    passed(&client(server).await, &claim("first", TTL)).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("mysql://root@{}/test?sslmode=disable", listener.local_addr().unwrap());
    let proxy = Arc::<Mutex<Proxy>>::default();
    let shared = proxy.clone();
    let address = server.address();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            shared.lock().connections += 1;
            tokio::spawn(relay(client, address, shared.clone()));
        }
    });
    (open(&url).await.unwrap(), proxy)
}

async fn relay(mut client: TcpStream, server: SocketAddr, proxy: Arc<Mutex<Proxy>>) -> io::Result<()> {
    const FOUND_ROWS: u8 = 2;
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;

    loop {
        tokio::select! {
            _ = async { client.peek(&mut [0]).await } => {
                let mut request = packet(&mut client).await?;
                if let [_, _, _, 1, login_flags, ..] = &mut request[..] {
                    *login_flags |= FOUND_ROWS;
                }
                proxy.lock().last_reply.clear();
                let intercept = proxy.lock().intercept.clone();
                match intercept.filter(|(text, _)| String::from_utf8_lossy(&request).contains(text)) {
                    Some((_, reply)) => client.write_all(&reply).await?,
                    None => server.write_all(&request).await?,
                }
            }
            _ = async { server.peek(&mut [0]).await } => {
                let mut reply = packet(&mut server).await?;
                if let [_, _, _, 0, greeting @ ..] = &mut reply[..] {
                    let end_of_version = greeting.iter().position(|byte| *byte == 0).unwrap();
                    greeting[end_of_version + 1] ^= 1;
                }
                proxy.lock().last_reply.extend(&reply);
                client.write_all(&reply).await?;
            }
        }
    }
}

/// Three bytes of length, a sequence number, and the payload.
async fn packet(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let header = stream.read_u32_le().await?;
    let mut payload = vec![0; header as usize & 0xff_ffff];
    stream.read_exact(&mut payload).await?;
    Ok([&header.to_le_bytes(), &payload[..]].concat())
}
