//! What the statements that all clients send add to the functions of fenced transactions.

use fencepost_servers::Network;

use super::{ACCEPTED, ORDERS, connected, outcome, strict};

const ADVANCE_AGAIN: &str = include_str!("../../../../../patterns/src/fenced/postgres/advance_again.sql");
const BEGIN_WORK: &str = include_str!("../../../../../patterns/src/fenced/postgres/begin_work.sql");
const CHECK_ROWS: &str = include_str!("../../../../../patterns/src/fenced/postgres/check_rows.sql");

/// Returns the statement with a call for the order 1 as its argument. `options` are fields in JSON.
fn with_call(statement: &str, options: &str) -> String {
    let call =
        format!(r#"'{{{options}, "rows": [{{"lock": "a", "fence": 7, "table": "orders", "key": {{"id": 1}}}}]}}'"#);
    statement.replace("{schema}", "").replace("$1", &call)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn lock_timeout_counts_all_attempts_of_an_advance() {
    let (server, client) = strict(ORDERS).await;
    let blocker = connected(&server.url("postgres")).await;
    blocker.batch_execute("BEGIN; SELECT FROM orders FOR UPDATE").await.unwrap();

    for (lock_timeout, waited_ms, expected) in
        [("0", 60_000, "FP017"), ("'1min'", 59_989, "FP017"), ("'1min'", 59_990, "55P03"), ("5", 1, "55P03")]
    {
        let advance = with_call(ADVANCE_AGAIN, &format!(r#""wait_ms": 10, "waited_ms": {waited_ms}"#));
        let attempt = format!("SET LOCAL lock_timeout = {lock_timeout}; {advance}");
        assert_eq!(outcome(&client, &attempt).await, expected, "{waited_ms} of {lock_timeout}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_closed_connection_frees_its_rows_during_a_statement_of_the_work() {
    let (server, other) = strict(ORDERS).await;
    if server.value("postgres", "SELECT current_setting('server_version_num')::int < 140000") == "t" {
        return; // such a server cannot notice it
    }
    let network = Network::before(server.address()).await.unwrap();
    let client = connected(&format!("postgres://postgres@{}/postgres", network.address)).await;
    let [begin, check] = [BEGIN_WORK, CHECK_ROWS].map(|statement| with_call(statement, r#""advanced": []"#));

    let interval = "current_setting('client_connection_check_interval')";
    let before_commit = format!("BEGIN; {begin}; {check}; SELECT 1 / ({interval} = '0')::int; COMMIT");
    assert_eq!(outcome(&client, &before_commit).await, ACCEPTED, "a commit goes on without its client");

    client.batch_execute(&format!("BEGIN; {begin}; UPDATE orders SET total = 1")).await.unwrap();
    let close = async {
        while other.query("SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'", &[]).await.unwrap().is_empty() {}
        network.break_connections();
    };
    tokio::join!(client.batch_execute("SELECT pg_sleep(600)"), close).0.unwrap_err();
    assert_eq!(outcome(&other, "SET lock_timeout = '30s'; SELECT FROM orders FOR UPDATE").await, ACCEPTED);
}
