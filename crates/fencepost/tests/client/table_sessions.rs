//! What a dropped call of `fencepost::sqlx::fenced` leaves behind in a MySQL server, and what preventing that costs.

use std::{future::pending, net::SocketAddr, time::Duration};

use fencepost::{
    sqlx::{Error, Row, fenced},
    stores::mysql::fenced::FencedTable,
    url::StoreUrl,
};
use fencepost_servers::MysqlServer;
use sqlx::{Connection, Executor, MySql, MySqlConnection, MySqlPool, Row as _, query_scalar};
use tokio::{
    io::copy,
    net::{TcpListener, TcpStream},
    sync::oneshot,
    time::{sleep, timeout},
};

use crate::{
    open,
    table_faults::{PATIENCE, TABLES, one_connection},
    tables::{static_sql, take},
};

#[tokio::test]
#[ignore = "needs MySQL"]
async fn dropped_fenced_calls_leave_no_sessions_waiting_on_mysql_and_mariadb() {
    let lease = take(&open("dropped-sessions").await, "items/1").await;
    let rows = [Row::new(&lease, "items").key("id", 1)];

    for server in [MysqlServer::start(), MysqlServer::start_oracle(&["performance_schema=ON"])] {
        server.sql(&format!("{TABLES}; CREATE USER app; GRANT SELECT, UPDATE, EXECUTE ON test.* TO app"));
        let table = FencedTable::new("items").unwrap().strict();
        table.install(StoreUrl::parse(&format!("{}?timeout=1m", server.url())).unwrap()).await.unwrap();
        let pool = one_connection::<MySql>(&server.url().replace("root@", "app@")).await;
        let admin = MySqlPool::connect(&server.url()).await.unwrap();
        let waiting = async |statement: &str| {
            let count = query_scalar::<_, i64>("SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE ?");
            count.bind(statement).fetch_one(&admin).await.unwrap()
        };

        // The work waits for a row that it has not named, and its caller hangs up.
        let block = async || {
            let mut blocker = admin.begin().await.unwrap();
            blocker.execute("SELECT * FROM items WHERE id = 2 FOR UPDATE").await.unwrap();
            blocker
        };
        let hang_up = async |caller: u32| {
            let update = static_sql(format!("UPDATE items SET sold = {caller} WHERE id = 2"));
            let mut call = Box::pin(fenced(&pool, &rows, async |db| Ok::<_, Error>(db.execute(update).await?)));
            while waiting(update).await == 0 {
                timeout(Duration::from_millis(20), &mut call).await.unwrap_err();
            }
        };
        let blocker = block().await;
        for caller in 1..=5 {
            hang_up(caller).await;
        }

        let ended = async {
            while waiting("UPDATE items%").await > 0 {
                sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(timeout(PATIENCE, ended).await.is_ok(), "{} sessions still wait", waiting("UPDATE items%").await);
        blocker.commit().await.expect("no other session was ended");
        fenced(&pool, &rows, async |_| Ok::<_, Error>(())).await.unwrap();

        // Asking for the session's id must not add a statement to a call.
        let before = statements(&pool).await;
        fenced(&pool, &rows, async |_| Ok::<_, Error>(())).await.unwrap();
        assert_eq!(statements(&pool).await - before - 1, 16);
        let chained = fenced(&pool, &rows, async |db| Ok::<_, Error>(db.execute("COMMIT AND CHAIN").await?)).await;
        assert!(matches!(chained, Err(Error::Aborted)), "{chained:?}");

        // The pool has moved to an account that may not end the session.
        server.sql("CREATE USER next WITH MAX_USER_CONNECTIONS 100; GRANT SELECT, UPDATE, EXECUTE ON test.* TO next");
        pool.set_connect_options(server.url().replace("root@", "next@").parse().unwrap());
        let blocker = block().await;
        hang_up(6).await;
        timeout(PATIENCE, pool.execute("DO 1")).await.expect("the pool has its place back").unwrap();
        blocker.commit().await.unwrap();

        // The server refuses the connection for the `KILL`, and the program shuts down.
        server.sql("ALTER USER next WITH MAX_USER_CONNECTIONS 1");
        let _blocker = block().await;
        hang_up(7).await;
        timeout(PATIENCE, pool.close()).await.expect("the pool closes without waiting for the statement");
    }
}

/// How many statements the pool's only connection has sent, including this one.
async fn statements(pool: &MySqlPool) -> u32 {
    pool.fetch_one("SHOW SESSION STATUS LIKE 'Questions'").await.unwrap().get::<String, _>(1).parse().unwrap()
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_call_that_is_dropped_after_a_restart_ends_no_other_session_and_frees_the_pool() {
    let lease = take(&open("dropped-restart").await, "items/1").await;
    let rows = [Row::new(&lease, "items").key("id", 1)];
    let server = MysqlServer::start_with(&["performance_schema=ON"]);
    server.sql(TABLES);
    let table = FencedTable::new("items").unwrap().strict();
    table.install(StoreUrl::parse(&format!("{}?timeout=1m", server.url())).unwrap()).await.unwrap();
    drop(sessions_up_to(&server, 50).await); // the restart itself uses the first ids
    let pool = one_connection::<MySql>(&format!("mysql://root@{}/test", silent_relay(server.address()).await)).await;

    let (has_begun, begun) = oneshot::channel();
    let mut call = Box::pin(fenced(&pool, &rows, async |db| {
        has_begun.send(id_of(db).await).unwrap();
        pending::<Result<(), Error>>().await
    }));
    let id = tokio::select! {
        ended = &mut call => panic!("{ended:?}"),
        id = begun => id.unwrap(),
    };
    sleep(Duration::from_secs(1)).await; // a server notes its start in whole seconds
    server.kill();
    server.launch();
    let mut others = sessions_up_to(&server, id).await;
    drop(call);

    let next = timeout(PATIENCE, fenced(&pool, &rows, async |_| Ok::<_, Error>(()))).await;
    for other in &mut others {
        other.ping().await.expect("no other session was ended");
    }
    next.expect("the pool has its place back").unwrap();
}

async fn id_of(db: &mut MySqlConnection) -> u64 {
    query_scalar("SELECT CONNECTION_ID()").fetch_one(db).await.unwrap()
}

/// Connects until the server has handed out this id.
async fn sessions_up_to(server: &MysqlServer, id: u64) -> Vec<MySqlConnection> {
    let mut sessions = Vec::new();
    loop {
        let mut session = MySqlConnection::connect(&server.url()).await.unwrap();
        let is_last = id_of(&mut session).await >= id;
        sessions.push(session);
        if is_last {
            return sessions;
        }
    }
}

/// Never tells a client that the server has hung up, like a network whose host has lost its power.
async fn silent_relay(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(server).await.unwrap();
            tokio::spawn(async move {
                let (mut from_client, mut to_client) = client.split();
                let (mut from_server, mut to_server) = server.split();
                let _ = tokio::join!(copy(&mut from_client, &mut to_server), copy(&mut from_server, &mut to_client));
                pending::<()>().await;
            });
        }
    });
    address
}
