//! Behind a real PgBouncer in transaction mode, where each transaction may go over another connection.

use fencepost_core::{
    claim::{Claimed, Patience, Release},
    error::{Applied, ErrorKind},
    fence::Fence,
};
use fencepost_servers::PgBouncer;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::{SOON, TTL, claim, client, eventually, granted, migrated, ms, open, queue, queued, renewed, within};

/// The settings of a pooler that refuses our startup options, and of one that drops them.
pub(super) const POOLERS: [&[&str]; 2] = [&[], &["ignore_startup_parameters = options"]];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn leases_work_behind_a_pooler_and_waiters_poll() {
    let server = migrated(&[]).await;
    for settings in POOLERS {
        let pooler = PgBouncer::before(server.address(), 3, settings);
        let a = open(&pooler.url("postgres")).await.unwrap();
        let b = open(&pooler.url("postgres")).await.unwrap();
        let direct = client(&server).await;
        let lock = format!("x{}", settings.len());
        let holder = claim(&lock, TTL);
        let first = claim(&lock, TTL);
        let second = claim(&lock, TTL);
        let before = granted(&a, &holder).await.fence;
        queued(&b, &first).await;
        queued(&direct, &second).await;

        for _ in 0..3 {
            renewed(&a, &holder).await.unwrap();
        }

        _ = a.release(&holder.holding).await.unwrap();
        let grant = within(SOON, "the turn of the client that polls", b.turn(&first)).await.unwrap();
        assert!(grant.fence > before);
        _ = b.release(&first.holding).await.unwrap();
        within(SOON, "the turn of the client that listens", direct.turn(&second)).await.unwrap();
        let left = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock'";
        let only_direct = "only the direct client holds an advisory lock, and no connection of the pooler";
        eventually(SOON, only_direct, async || server.value("postgres", left) == "1").await;
        let listening = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND state = 'idle'";
        assert!(["0", "1"].contains(&&*server.value("postgres", listening)));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn fences_can_be_raised_behind_a_pooler() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 3, &[]);
    let store = open(&pooler.url("postgres")).await.unwrap();
    let above = Fence::new(1000);
    store.raise_fences(above.unwrap()).await.unwrap();
    assert!(granted(&store, &claim("x", TTL)).await.fence > above);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn c4_a_waiter_behind_a_pooler_learns_that_the_store_refuses() {
    let server = migrated(&[]).await;
    let pooler = PgBouncer::before(server.address(), 3, &[]);
    let store = open(&pooler.url("postgres")).await.unwrap();
    let waiter = claim("x", TTL);
    granted(&store, &claim("x", TTL)).await;
    let turn = queue(&store, &waiter).await;
    tokio::time::sleep(ms(1000)).await; // it has found out that no messages come, and has claimed again
    server.sql("postgres", "ALTER SCHEMA fencepost RENAME TO elsewhere");
    within(SOON * 2, "the wait ends", turn).await.unwrap().unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn a_session_behind_a_pooler_is_refused() {
    let server = migrated(&[]).await;
    for settings in POOLERS {
        let pooler = PgBouncer::before(server.address(), 3, settings);
        let url = format!("{}?mode=session", pooler.url("postgres"));
        let error = within(SOON, "an answer at once", open(&url)).await.expect_err("a session there is nobody's");
        assert_eq!(error.kind(), ErrorKind::Misconfigured, "{error}");
        assert!(error.to_string().contains("pooler") && error.advice().unwrap().contains("mode=lease"), "{error}");
    }
}

/// The client cannot override settings behind a pooler, so the role's time limits end our statements too. The error
/// says so, and nothing is changed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn a_roles_time_limits_count_behind_a_pooler_and_are_reported() {
    let server = migrated(&[]).await;
    let holder = claim("x", TTL);
    let direct = client(&server).await;
    granted(&direct, &holder).await;
    _ = direct.release(&holder.holding).await.unwrap();

    for (setting, message) in
        [("statement_timeout = '300ms'", "time limit"), ("lock_timeout = '300ms'", "locked the lock's row")]
    {
        server.sql("postgres", &format!("ALTER ROLE postgres SET {setting}"));
        let pooler = PgBouncer::before(server.address(), 1, &[]);
        let store = open(&pooler.url("postgres")).await.unwrap();
        server.sql("postgres", "ALTER ROLE postgres RESET ALL"); // the pooler's one connection has it
        let holding = super::rows::lock_row(&server, "x", 2.0);
        super::rows::row_is_locked(&server).await;

        let error = store.claim(&claim("x", TTL), Patience::Once).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (ErrorKind::Unavailable, Applied::No), "{error}");
        assert!(error.to_string().contains(message), "{error}");
        if setting.starts_with("statement") {
            assert!(error.advice().unwrap().contains("statement_timeout"), "{error}");
        }
        holding.join().unwrap();
        assert_eq!(server.value("postgres", "SELECT fence FROM fencepost.locks WHERE owner IS NULL"), "1");
    }
}

/// At `REPEATABLE READ`, the server rolls a claim back if another one changes the row first. The caller still gets busy
/// or a grant.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer"]
async fn c2_a_busy_lock_is_no_error_at_the_roles_isolation_level() {
    let server = migrated(&[]).await;
    server.sql("postgres", "ALTER ROLE postgres SET default_transaction_isolation = 'repeatable read'");
    let pooler = PgBouncer::before(server.address(), 6, &[]);
    let mut workers = JoinSet::new();

    for _ in 0..6 {
        let store = open(&pooler.url("postgres")).await.unwrap();
        workers.spawn(async move {
            let mut grants = 0;
            for turn in 0..100 {
                let wanted = claim(["x", "y"][turn % 2], TTL);
                if let Claimed::Granted(_) = store.claim(&wanted, Patience::Once).await.unwrap() {
                    assert_eq!(store.release(&wanted.holding).await.unwrap(), Release::Released);
                    grants += 1;
                }
            }
            grants
        });
    }

    let grants: u64 = workers.join_all().await.into_iter().sum();
    let fences = "SELECT sum(fence) FROM fencepost.locks";
    assert_eq!(server.value("postgres", fences), grants.to_string(), "each grant once");
}

/// PgBouncer has one error code for nearly everything.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL, PgBouncer, openssl"]
async fn c4_the_errors_of_a_pooler_are_classified_by_their_text() {
    let server = migrated(&[]).await;
    let files = fencepost_servers::Certificates::make(&[], "postgres");
    files.give_to_all();
    let key = files.at("server.key");
    let cert = files.at("server.pem");
    let tls = format!("client_tls_sslmode = require\nclient_tls_key_file = {key}\nclient_tls_cert_file = {cert}");

    for (setting, database, kind, message) in [
        (&*tls, "postgres", ErrorKind::PermissionDenied, "sslmode=verify-full"),
        ("auth_type = md5", "postgres", ErrorKind::PermissionDenied, "authentication failed"),
        ("max_client_conn = 0", "postgres", ErrorKind::Unavailable, "max_client_conn"),
        ("", "nowhere", ErrorKind::Misconfigured, "nowhere"),
    ] {
        let pooler = PgBouncer::before(server.address(), 1, &[setting]);
        let url = pooler.url(database).replace("postgres@", "postgres:wrong@") + "?sslmode=disable";
        let error = within(SOON, "an answer at once", open(&url)).await.unwrap_err();
        assert_eq!((error.kind(), error.applied()), (kind, Applied::No), "{error}");
        assert!(error.to_string().contains(message), "{error}");
    }
}

/// Imitates Amazon's RDS Proxy, which the tests cannot run. It refuses startup options with the proxy's exact message,
/// and relays everything else.
async fn like_rds_proxy(server: std::net::SocketAddr) -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut startup = vec![0; client.read_u32().await? as usize - 4];
                client.read_exact(&mut startup).await?;
                if startup.split(|byte| *byte == 0).any(|word| word == b"options") {
                    let fields = "SFATAL\0VFATAL\0C0A000\0MFeature not supported: RDS Proxy currently doesn't support \
                                  command-line options.\0\0";
                    client.write_u8(b'E').await?;
                    client.write_u32(fields.len() as u32 + 4).await?;
                    return client.write_all(fields.as_bytes()).await;
                }

                let mut server = TcpStream::connect(server).await?;
                server.write_u32(startup.len() as u32 + 4).await?;
                server.write_all(&startup).await?;
                copy_bidirectional(&mut client, &mut server).await.map(drop)
            });
        }
    });

    address
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_pooler_that_calls_our_settings_unsupported_is_one_too() {
    let server = migrated(&[]).await;
    let url = format!("postgres://postgres@{}/postgres", like_rds_proxy(server.address()).await);
    let a = open(&url).await.unwrap();
    let b = open(&url).await.unwrap();
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    granted(&a, &holder).await;
    queued(&b, &waiter).await;
    _ = a.release(&holder.holding).await.unwrap();
    within(SOON, "the turn", b.turn(&waiter)).await.unwrap();
}
