//! A client that has missed an offer keeps its other places by answering a roll call.

use super::*;

/// The client 1 counts as listening, and has missed the offer to the first of its three waiters. The time for its answer
/// is over.
const UNANSWERED: &str = "
    SET fencepost_session.client = 1;
    SELECT fencepost.take('fencepost', 'x', repeat(owner, 20)::bytea, 60000, owner, 1, 'queue', true, false)
    FROM unnest('{a,b,c,d}'::text[]) AS owner;
    SELECT fencepost.release('fencepost', 'x', repeat('a', 20)::bytea);
    UPDATE fencepost.locks SET expires_at = since;
    SELECT fencepost.settle('fencepost', 'x');
    UPDATE fencepost.claims SET missing = missing - interval '1 second'";

/// Clients of 0.3.0 don't know the message of a roll call, and send only `look`. Without its answer, they would never get
/// the lock again.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn w1_each_request_for_a_waiter_answers_a_roll_call() {
    let server = migrated(&[]).await;
    let waiter = "repeat('d', 20)::bytea";
    for (request, is_in_reach) in [
        ("1".to_owned(), "f"),
        (format!("fencepost.look('fencepost', '{{x}}', ARRAY[{waiter}])"), "t"),
        (format!("fencepost.announce('fencepost', '{{x}}', ARRAY[{waiter}], 1)"), "t"),
        (format!("fencepost.take('fencepost', 'x', {waiter}, 60000, 'd', 1, 'queue', true, false)"), "t"),
    ] {
        // The end of the connection rolls each transaction back.
        let in_reach = format!("SELECT fencepost.in_reach(c) FROM fencepost.claims AS c WHERE owner = {waiter}");
        let found = server.value("postgres", &format!("BEGIN; {UNANSWERED}; SELECT {request}; {in_reach}"));
        assert_eq!(found, is_in_reach, "{request}");
    }
}
