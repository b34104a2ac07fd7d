//! `give_to_first` repeats the rules of `give_back` for the usual turn, so both must leave the same rows.

use super::*;

/// A holder and two waiters, all of the client 1, which counts as listening.
const QUEUE: &str = "
    SET fencepost_session.client = 1;
    SELECT fencepost.take('fencepost', 'x', repeat(owner, 20)::bytea, 60000, owner, 1, 'queue', true, false)
    FROM unnest('{a,b,c}'::text[]) AS owner";

/// The rows without their times, and without `first_ticket`, which may lag.
const ROWS: &str = "
    SELECT concat(
        current_setting('test.answer'), current_setting('fencepost_offer.notified', true),
        to_jsonb(k) - '{since,expires_at,looked_at,readers_until,first_ticket}'::text[],
        k.expires_at <= fencepost.end_of_offer(k.since, k.ttl),
        (SELECT array_agg((owner, holds, missing IS NULL, ticket >= k.first_ticket) ORDER BY ticket) FROM fencepost.claims)
    ) FROM fencepost.locks AS k";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn w3_a_release_leaves_the_same_rows_by_either_function() {
    let server = migrated(&[]).await;
    for (change, is_usual) in [
        ("", true),
        ("UPDATE fencepost.claims SET ttl = 200", true),
        ("UPDATE fencepost.state SET epoch = 1000", true),
        ("UPDATE fencepost.locks SET fence = 1::bigint << 53", true),
        ("UPDATE fencepost.locks SET expires_at = now()", false),
        ("UPDATE fencepost.locks SET owner = repeat('z', 20)::bytea", false),
        ("UPDATE fencepost.locks SET session = 1, expires_at = 'infinity'", false),
        ("UPDATE fencepost.state SET started = 'epoch'", false),
        ("UPDATE fencepost.claims SET shared = true", false),
        ("UPDATE fencepost.claims SET permits = 1", false),
        ("UPDATE fencepost.claims SET in_session = true", false),
        ("UPDATE fencepost.claims SET client = NULL", false),
        ("UPDATE fencepost.claims SET client = 2 WHERE ticket = 1", false),
        ("UPDATE fencepost.claims SET missing = now() WHERE ticket = 1", false),
        ("UPDATE fencepost.claims SET missing = now() + interval '1 minute'", false),
        ("DELETE FROM fencepost.claims", false),
    ] {
        // The end of the connection rolls each transaction back.
        let run = |statements: &str| server.value("postgres", &format!("BEGIN; {QUEUE}; {change}; {statements}"));
        let call = |function| format!("fencepost.{function}('fencepost', 'x', repeat('a', 20)::bytea)");
        let rows_after = |function| run(&format!("SELECT set_config('test.answer', {}, true); {ROWS}", call(function)));
        assert_eq!(run(&format!("SELECT {}", call("give_to_first"))) == "t", is_usual, "{change}");
        assert_eq!(rows_after("release"), rows_after("give_back"), "{change}");
    }
}
