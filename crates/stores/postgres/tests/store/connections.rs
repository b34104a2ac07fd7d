//! The settings of our connections, the messages on them, and the servers that they refuse.

use std::future::poll_fn;

use fencepost_core::{
    cells::{Change, Expected},
    claim::{Claim, Claimant},
    error::ErrorKind,
};
use fencepost_servers::PostgresServer;
use tokio::{
    io::copy_bidirectional,
    net::{TcpStream, UnixListener},
    sync::mpsc,
};
use tokio_postgres::{AsyncMessage, NoTls};

use super::{SOON, TTL, claim, client, eventually, granted, migrated, name, open, queued, within};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn our_sessions_set_their_timeouts_and_name_their_client() {
    let server = migrated(&[]).await;
    server.sql(
        "postgres",
        "CREATE TABLE seen (setting text, value text);
         CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             INSERT INTO public.seen SELECT s, current_setting(s) FROM unnest(ARRAY['application_name', 'tcp_keepalives_idle',
                 'tcp_user_timeout', 'client_connection_check_interval', 'idle_session_timeout']) AS s;
             RETURN NEW;
         END $$;
         CREATE TRIGGER note BEFORE UPDATE ON fencepost.locks FOR EACH ROW EXECUTE FUNCTION note()",
    );

    let here = Claimant::here();
    let mut who = format!("fencepost {}@{} {}", here.user, here.host, here.pid);
    who.truncate(63);
    for mode in ["lease", "session"] {
        server.sql("postgres", "TRUNCATE seen");
        let store = open(&format!("{}?mode={mode}", server.url("postgres"))).await.unwrap();
        granted(&store, &claim(mode, TTL)).await;
        for (setting, value) in [
            ("application_name", who.as_str()),
            ("tcp_keepalives_idle", "20"),
            ("tcp_user_timeout", "35000"),
            ("client_connection_check_interval", "10s"),
            ("idle_session_timeout", "0"),
        ] {
            let query = format!("SELECT string_agg(DISTINCT value, ',') FROM seen WHERE setting = '{setting}'");
            assert_eq!(server.value("postgres", &query), value, "{setting} with mode={mode}");
        }
    }
}

/// Returns the messages that the server sends on these channels.
async fn listen_to(server: &PostgresServer, channels: &[&str]) -> mpsc::UnboundedReceiver<String> {
    let (listener, mut connection) = tokio_postgres::connect(&server.url("postgres"), NoTls).await.unwrap();
    let (to, messages) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notification(notification) = message {
                to.send(notification.payload().to_owned()).unwrap();
            }
        }
    });
    for channel in channels {
        listener.batch_execute(&format!("LISTEN {channel}")).await.unwrap();
    }
    tokio::spawn(async move {
        std::future::pending::<()>().await;
        drop(listener); // with the test's runtime
    });
    messages
}

/// A message takes a lock of the whole server when its transaction is committed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn w2_messages_are_sent_only_when_somebody_waits() {
    let server = migrated(&[]).await;
    let a = client(&server).await;
    let b = client(&server).await;
    let holder = claim("x", TTL);
    let waiter = claim("x", TTL);
    granted(&a, &holder).await;
    queued(&b, &waiter).await;
    let channel = "SELECT 'fencepost_' || client FROM fencepost.claims WHERE client IS NOT NULL";
    eventually(SOON, "the waiter listens", async || !server.sql("postgres", channel).is_empty()).await;

    let mut messages = listen_to(&server, &[&server.value("postgres", channel), "fencepost_cells"]).await;
    for other in ["y", "z"].map(|other| claim(other, TTL)) {
        for store in [&a, &b] {
            granted(store, &other).await;
            _ = store.release(&other.holding).await.unwrap();
        }
    }

    let change = Change::write(name("cell"), Expected::Absent, *b"1").unwrap();
    b.cells().unwrap().change(&change).await.unwrap();
    _ = a.release(&holder.holding).await.unwrap();
    let first = within(SOON, "the message of the hand-over", messages.recv()).await.unwrap();
    assert_eq!(first, hand_over_message(&waiter), "the first message of all");
    within(SOON, "the turn", b.turn(&waiter)).await.unwrap();
}

/// The message of a hand-over: a letter and the first half of the owner token.
fn hand_over_message(waiter: &Claim) -> String {
    format!("g{}", &waiter.owner().to_string()[..16])
}

/// Some databases speak PostgreSQL's protocol, and give other guarantees.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn c4_a_relative_of_postgresql_is_refused_by_its_name() {
    let server = migrated(&[]).await;
    server.sql("postgres", "ALTER FUNCTION pg_catalog.version() RENAME TO real_version");

    for (version, refused) in [
        ("CockroachDB CCL v23.1.11 (x86_64-pc-linux-gnu)", true),
        ("PostgreSQL 11.2-YB-2.18.3.0-b0 on x86_64-pc-linux-gnu", true),
        ("PostgreSQL 8.0.2 on i686-pc-linux-gnu, Redshift 1.0.54321", true),
        ("PostgreSQL 15.5 (Debian 15.5-0+deb12u1) on x86_64-pc-linux-gnu", false),
    ] {
        let fake = "CREATE OR REPLACE FUNCTION pg_catalog.version() RETURNS text LANGUAGE sql AS";
        server.sql("postgres", &format!("{fake} $$ SELECT '{version}' $$"));
        match open(&server.url("postgres")).await {
            Ok(_) => assert!(!refused, "{version}"),
            Err(error) => {
                assert!(refused && error.kind() == ErrorKind::Misconfigured, "{version}: {error}");
                assert!(error.to_string().contains(&version[..20]), "it says what is there: {error}");
            }
        }
    }
}

/// A server on Windows refuses one of our settings, and so does version 14 on other systems than Linux. Version 17 has
/// one more setting by which a role could end our sessions. Debian has no such server, so these functions imitate them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn settings_that_other_servers_refuse_or_have_besides() {
    let server = migrated(&[]).await;
    server.sql(
        "postgres",
        "CREATE TABLE seen (value text); GRANT ALL ON seen TO PUBLIC;
         ALTER FUNCTION pg_catalog.set_config(text, text, boolean) RENAME TO real_set_config;
         ALTER FUNCTION pg_catalog.current_setting(text, boolean) RENAME TO real_current_setting;
         CREATE FUNCTION pg_catalog.set_config(s text, v text, l boolean) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
             IF s = 'client_connection_check_interval' AND v <> '0' THEN
                 RAISE 'invalid value for parameter \"client_connection_check_interval\": 10000' USING ERRCODE = '22023',
                     DETAIL = 'client_connection_check_interval must be set to 0 on this platform.';
             ELSIF s = 'transaction_timeout' THEN
                 INSERT INTO public.seen VALUES (v);
                 RETURN v;
             END IF;
             RETURN real_set_config(s, v, l);
         END $$;
         CREATE FUNCTION pg_catalog.current_setting(s text, m boolean) RETURNS text LANGUAGE sql AS $$
             SELECT CASE WHEN s = 'transaction_timeout' THEN '1s' ELSE real_current_setting(s, m) END
         $$",
    );

    let store = client(&server).await;
    assert_eq!(server.value("postgres", "SELECT string_agg(value, ',') FROM seen"), "0");
    granted(&store, &claim("x", TTL)).await;
}

/// `psql` takes all of these for one socket, and asks for no encryption there.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_local_socket_on_another_port_is_reached() {
    let server = migrated(&[]).await;
    let directory = tempfile::tempdir().unwrap();
    let address = server.address();
    let listener = UnixListener::bind(directory.path().join(".s.PGSQL.5433")).unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(address).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    });

    let at = directory.path().display().to_string();
    for url in [
        format!("postgres://postgres@/postgres?host={at}&port=5433"),
        format!("postgres://postgres@:5433/postgres?host={at}&sslmode=require"),
        format!("postgres://postgres@{}:5433/postgres", at.replace('/', "%2F")),
    ] {
        granted(&open(&url).await.unwrap(), &claim(&url, TTL)).await;
    }
}
