//! Advisory locks of PostgreSQL where a session does not belong to one client.

use super::steps::*;

pub(super) const POOL_SHARES_A_SESSION: Script = Script {
    name: "pool-shares-a-session",
    title: "A pooler gives two clients the same session",
    why: "An advisory lock belongs to a session, and that session can take it again. A pooler in transaction mode \
          gives one session to several clients.",
    steps: &["A takes the lock and reads", "B reads and writes if it gets the lock", "A writes and releases"],
    source: "the PgBouncer documentation: session-level advisory locks do not work with transaction pooling",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (PgBouncer, Library) => {
            expect(Verdict::Ok, "the lock is a row with an owner token, whichever session writes it")
        }
        (PgBouncer, Advisory) => {
            expect(Verdict::DoubleGrant, "PostgreSQL sees one session that takes its own lock again")
        }
        _ => subject.not_here("it needs a pooler"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL * 6).await?;
            tries_and_works(&mut b, TTL / 2).await?;
            finishes(&mut a, &old).await
        })
    },
};

pub(super) const LOCK_ON_A_STANDBY: Script = Script {
    name: "lock-on-a-standby",
    title: "An advisory lock on a standby",
    why: "A hot standby grants advisory locks too, in a table of its own. Advisory locks are not replicated.",
    steps: &[
        "A takes the lock at the primary and reads",
        "a load balancer sends B to the standby; B reads and writes if it gets the lock",
        "A writes and releases",
    ],
    source: "the PostgreSQL documentation of hot standby: advisory locks are not WAL logged",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (PostgresStandby, Advisory) => expect(Verdict::DoubleGrant, "each server has a lock of its own"),
        _ => subject.not_here("it needs advisory locks"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client_at_replica("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            tries_and_works(&mut b, TTL).await?;
            finishes(&mut a, &old).await
        })
    },
};
