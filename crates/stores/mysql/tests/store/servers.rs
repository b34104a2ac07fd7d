//! Locks under a server's settings, foreign row and table locks, and late statements.

use std::assert_matches;

use fencepost_core::{
    cells::{Change, Changed, Expected},
    claim::{Claimed, Mode, Patience, Release, Renewal},
    error::{Applied, ErrorKind},
    store::Store,
};
use fencepost_servers::{Condition, MysqlServer, Network};

use super::{
    SOON, TTL, claim, claim_as, client, eventually, granted, ms, name, open, queue, release, status, take, within,
};

/// Each of these settings breaks programs that depend on the default.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn no_setting_of_the_server_changes_a_lock() {
    let server = MysqlServer::start_with(&[
        "autocommit=0",
        "sql-mode=ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH",
        "transaction-isolation=SERIALIZABLE",
        "default-time-zone=+05:30",
        "character-set-server=latin1",
        "log-bin=binlog",
        "server-id=1",
        "binlog-format=STATEMENT",
    ]);
    let a = client(&server).await;
    let b = client(&server).await;
    let holder = claim("이름", TTL);
    let waiter = claim("이름", TTL);
    let first = granted(&a, &holder).await;
    let turn = queue(&b, &waiter).await;
    let shown = b.inspect(None).await.unwrap().remove(0);
    assert!(shown.name == name("이름") && shown.holders[0].expires_in > Some(TTL / 2), "{shown:?}");
    assert_eq!(release(&a, &holder).await, Release::Released);

    let second = within(SOON, "the turn comes", turn).await.unwrap().unwrap();
    assert!(second.fence > first.fence);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w2_waiters_that_come_at_once_need_one_write_each() {
    const WAITERS: u64 = 60;
    let server = MysqlServer::start();
    let store = client(&server).await;
    // The first waiter for permits reads the row and replaces it.
    let permit = || claim_as("x", TTL, Mode::Permits { count: 1, of: 1 });
    granted(&store, &permit()).await;
    let wait = |store: std::sync::Arc<_>| async move { Store::claim(&*store, &permit(), Patience::Queue).await };
    let claims: tokio::task::JoinSet<_> = (0..WAITERS).map(|_| wait(store.clone())).collect();
    for claimed in claims.join_all().await {
        assert!(matches!(claimed, Ok(Claimed::Queued(_))), "{claimed:?}");
    }
    let writes = status(&server, "Com_update");
    assert!(writes < WAITERS * 3 / 2, "{writes} writes");
}

/// Somebody else's transaction can lock the row of one lock for as long as it likes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn r1_a_locked_row_disturbs_no_other_lease() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    let mut claims: Vec<_> = (0..10).map(|number| claim(&number.to_string(), TTL)).collect();
    // If each of them waited for the row, the last ones would get it.
    claims.extend((0..12).map(|_| claim_as("read", TTL, Mode::Shared)));
    for claim in &claims {
        granted(&store, claim).await;
    }

    let locking = std::thread::scope(|threads| {
        let lock = |name| {
            format!("SELECT 1 FROM fencepost_locks WHERE namespace = 'fencepost' AND name = '{name}' FOR UPDATE")
        };
        let lock = format!("BEGIN; {}; {}; SELECT SLEEP(8)", lock("7"), lock("read"));
        let server = &server;
        let locking = threads.spawn(move || server.sql(&lock));
        while server.sql("SELECT COUNT(*) FROM information_schema.processlist WHERE info LIKE 'SELECT SLEEP%'") == ["0"]
        {
        }

        let renewing = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(store.renew(&claims)));
        locking.join().unwrap();
        renewing
    });

    for (number, answer) in locking.into_iter().enumerate() {
        let is_locked = number == 7 || number >= 10;
        match answer {
            Ok(renewal) => assert!(!is_locked && matches!(renewal, Renewal::Renewed { .. }), "{number}: {renewal:?}"),
            Err(error) => assert!(is_locked && error.kind() == ErrorKind::Unavailable, "{number}: {error}"),
        }
    }
    assert_matches!(store.renew(&claims[7..8]).await.remove(0), Ok(Renewal::Renewed { .. }));
}

/// As `mysqldump` does. MySQL would keep each connection that the client gives up, until the table is free.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_locked_table_costs_no_connection() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    let held = [take(&store, "a", TTL).await, take(&store, "b", TTL).await];
    let mut dump = mysql_async::Conn::from_url(server.url()).await.unwrap();
    mysql_async::prelude::Queryable::query_drop(&mut dump, "LOCK TABLES fencepost_locks READ").await.unwrap();
    let error = store.claim(&claim("y", TTL), Patience::Once).await.unwrap_err();
    // A claim gets this error from an overloaded server too.
    let error = error.to_string();
    assert!(error.contains("for the lock's row or table") && !error.contains("mysqldump"), "{error}");
    for renewal in store.renew(&held).await {
        let error = renewal.unwrap_err().to_string();
        assert!(error.contains("locked the table `fencepost_locks`") && error.contains("mysqldump"), "{error}");
    }
}

/// The statement itself reports the table lock only after a second, and the watchdog does not wait that long.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_renewal_with_a_short_ttl_names_the_table_lock_before_its_statement_fails() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    let held = [take(&store, "a", ms(600)).await];
    let mut dump = mysql_async::Conn::from_url(server.url()).await.unwrap();
    mysql_async::prelude::Queryable::query_drop(&mut dump, "LOCK TABLES fencepost_locks READ LOCAL").await.unwrap();
    // On a slow machine the statement can fail first. Only the early answer leaves the outcome unknown.
    eventually(SOON * 6, "a renewal ends early", async || {
        let error = store.renew(&held).await.remove(0).unwrap_err();
        error.applied() == Applied::Unknown && error.to_string().contains("mysqldump")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_renamed_table_of_locks_is_not_made_anew() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    granted(&store, &claim("x", TTL)).await;
    server.sql("RENAME TABLE fencepost_locks TO elsewhere");
    let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
    assert!(error.to_string().contains("rename it back"), "{error}");
    server.sql("RENAME TABLE elsewhere TO fencepost_locks");
    assert_matches!(store.claim(&claim("x", TTL), Patience::Once).await.unwrap(), Claimed::Busy(_));
}

/// A server closes what is idle, and administrators end connections.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn a_closed_connection_is_made_again() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    let holder = claim("x", TTL);
    granted(&store, &holder).await;
    let end = || {
        for row in server.sql("SHOW PROCESSLIST") {
            // This question's own connection ends by itself.
            let _ = server.try_sql(&format!("KILL {}", row.split('\t').next().unwrap()));
        }
    };
    end();
    assert_matches!(store.claim(&claim("x", TTL), Patience::Once).await.unwrap(), Claimed::Busy(_));
    end();
    tokio::time::sleep(ms(1100)).await; // from here on the client looks before it sends what must not be repeated
    let change = Change::write(name("cell"), Expected::Absent, *b"x").unwrap();
    assert_matches!(store.cells().unwrap().change(&change).await.unwrap(), Changed::Done(_));
    assert_eq!(release(&store, &holder).await, Release::Released);
}

/// The rows are as a later renewal leaves them while this one waits in the server.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn t1_a_late_renewal_does_not_shorten_a_lease() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    let claims = [take(&store, "a", TTL).await, take(&store, "b", TTL).await];
    server.sql("UPDATE fencepost_locks SET expires_at = expires_at + 50000");
    let ends = || server.sql("SELECT expires_at FROM fencepost_locks ORDER BY name");
    let before = ends();
    assert!(store.renew(&claims).await.iter().all(|answer| matches!(answer, Ok(Renewal::Renewed { .. }))));
    assert_eq!(ends(), before);
}

/// The statement for a batch has no version as its condition, so it may be a late one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn t1_a_late_renewal_does_not_undo_a_longer_ttl() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    let claims = [take(&store, "a", TTL).await, take(&store, "b", TTL).await];
    server.sql("SET GLOBAL log_output = 'TABLE', general_log = ON");
    store.renew(&claims).await;
    let late = server.sql("SELECT argument FROM mysql.general_log WHERE argument LIKE 'UPDATE fencepost_locks%'");
    server.sql("UPDATE fencepost_locks SET ttl = ttl * 10, expires_at = expires_at + ttl");
    let leases = || server.sql("SELECT expires_at, ttl FROM fencepost_locks ORDER BY name");
    let before = leases();
    server.sql(&late[0]);
    assert_eq!(leases(), before);
}

/// A second statement could fail with "not applied", and nobody would release the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn c2_a_repeated_claim_learns_its_grant_from_one_statement() {
    let server = MysqlServer::start();
    let store = client(&server).await;
    let holder = claim("x", TTL);
    let first = granted(&store, &holder).await;
    server.sql("UPDATE fencepost_locks SET since = since - 1, expires_at = expires_at + 50000");
    let state =
        || (server.sql("SHOW GLOBAL STATUS LIKE 'Com_update'"), server.sql("SELECT expires_at FROM fencepost_locks"));
    let before = state();
    assert_eq!(granted(&store, &holder).await.fence, first.fence);
    assert_eq!(state(), before, "no other change, and the lease is no shorter");
}

/// The clock of this client's connection stands still, and the row is as an offer leaves it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn f2_a_claim_that_meets_its_offer_in_the_same_millisecond_gets_the_fence_of_the_offer() {
    let server = MysqlServer::start();
    server.sql("CREATE USER app; GRANT ALL ON test.* TO app; SET GLOBAL init_connect = 'SET timestamp = 1800000000'");
    let store = open(&server.url().replace("root@", "app@")).await.unwrap();
    let waiter = claim("x", TTL);
    granted(&store, &waiter).await;
    server.sql("UPDATE fencepost_locks SET fence = fence + 1000000, expires_at = since + 2000");
    let fence = granted(&store, &waiter).await.fence.unwrap();
    assert_eq!([fence.to_string()], *server.sql("SELECT fence FROM fencepost_locks"));
}

/// To extend all those places takes far longer than an offer lasts.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w3_a_client_that_waits_for_many_locks_misses_no_offer() {
    let server = MysqlServer::start();
    let long = ms(600_000);
    let network = Network::before(server.address()).await.unwrap();
    let near = client(&server).await;
    let far = open(&format!("mysql://root@{}/test", network.address)).await.unwrap();
    let held = take(&near, "x", long).await;
    let mut turns = Vec::new();
    for number in 0..60 {
        take(&near, &number.to_string(), long).await;
        turns.push(queue(&far, &claim(&number.to_string(), long)).await);
    }

    let first = queue(&far, &claim("x", long)).await;
    let second = queue(&near, &claim("x", long)).await;
    network.set(Condition::SlowReplies(ms(50)));
    tokio::time::sleep(ms(10_500)).await;
    _ = release(&near, &held).await;
    tokio::select! {
        grant = within(SOON, "the turn comes", first) => drop(grant.unwrap().unwrap()),
        _ = second => panic!("the first waiter was passed over"),
    }
}
