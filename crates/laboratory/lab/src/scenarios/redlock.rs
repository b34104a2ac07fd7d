//! Two majorities of a Redlock that share one server.

use super::steps::*;

/// The restart guard needs one TTL that is the same for all clients. Servers report their uptime in whole seconds.
const COMMON_TTL: Duration = Duration::from_secs(2);

pub(super) const REDLOCK_CLOCK_JUMP: Script = Script {
    name: "redlock-clock-jump",
    title: "Redlock's clock jump",
    why: "Two majorities share at least one server. If that server ends a lease early, two clients can have a majority \
          each.",
    steps: &[
        "A reaches servers 1, 2 and 3; B reaches 3, 4 and 5",
        "A takes the lock with 1, 2 and 3, reads, and is paused (SIGSTOP)",
        "the wall clock of server 3 jumps an hour forward",
        "B takes the lock with 3, 4 and 5, reads and writes",
        "A, which had checked its lease just before the pause, resumes and writes",
    ],
    source: "Kleppmann, How to do distributed locking (2016)",
    setup: Setup::USUAL,
    expects: |subject| match subject.store {
        Redlock if subject.fenced() => expect(
            Verdict::DoubleGrant,
            "the algorithm relies on clocks that do not jump; the resource rejects the older fence",
        ),
        Redlock => expect(Verdict::DoubleGrant, "the algorithm relies on clocks that do not jump"),
        _ => subject.not_here("it needs Redlock; for one server see `server-clock-jumps`"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_from("a", Side::Far).await?;
            let mut b = stage.client_from("b", Side::Near).await?;
            let old = sleeps_through(stage, ServerFault::JumpClock, &mut a, TTL * 6).await?;
            takes_and_works(&mut b).await?;
            wakes_and_writes(&mut a, &old).await
        })
    },
};

pub(super) const REDLOCK_NODE_FORGETS: Script = Script {
    name: "redlock-node-forgets",
    title: "A Redlock server comes back without its data",
    why: "The shared server restarts without its data, and `restart_guard=0` has turned the guard against this off.",
    steps: &[
        "A reaches servers 1, 2 and 3; B reaches 3, 4 and 5",
        "A takes the lock with 1, 2 and 3, reads, and is paused (SIGSTOP)",
        "server 3 is killed and restarted without data",
        "B takes the lock with 3, 4 and 5, reads and writes",
        "A, which had checked its lease just before the pause, resumes and writes",
    ],
    source: "Sanfilippo, Distributed locks with Redis: delayed restarts; Kleppmann (2016)",
    setup: Setup::USUAL,
    expects: |subject| match subject.store {
        Redlock if subject.fenced() => expect(
            Verdict::DoubleGrant,
            "a server that forgot the grant votes at once; the resource rejects the older fence",
        ),
        Redlock => expect(Verdict::DoubleGrant, "a server that forgot the grant votes at once; leave the guard on"),
        _ => subject.not_here("it needs Redlock; for the others see `restart-without-data`"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_from("a", Side::Far).await?;
            let mut b = stage.client_from("b", Side::Near).await?;
            let old = sleeps_through(stage, ServerFault::RestartEmpty, &mut a, TTL * 6).await?;
            takes_and_works(&mut b).await?;
            wakes_and_writes(&mut a, &old).await
        })
    },
};

pub(super) const REDLOCK_RESTART_GUARD: Script = Script {
    name: "redlock-restart-guard",
    title: "A Redlock server comes back without its data, and its vote does not count",
    why: "A server that has been up for less than a TTL may have forgotten a grant. After a TTL, every grant that it \
          forgot has ended.",
    steps: &[
        "The servers have been up for longer than a TTL, and restart_guard is on",
        "A reaches servers 1, 2 and 3; B reaches 3, 4 and 5",
        "A takes the lock with 1, 2 and 3, reads, and is paused (SIGSTOP)",
        "server 3 is killed and restarted without data",
        "B waits for the lock with the same TTL, gets it with 3, 4 and 5, reads and writes",
        "A resumes and writes if its lease seems valid",
    ],
    source: "Sanfilippo, Distributed locks with Redis: delayed restarts",
    // The server in the middle counts again up to a second after the end of A's lease.
    setup: Setup { idle_limit: TTL.saturating_mul(3), ..Setup::USUAL },
    expects: |subject| match subject.store {
        Redlock if !subject.fenced() => {
            expect(Verdict::Ok, "a server votes again only when every lease that it may have forgotten has ended")
        }
        _ => subject.not_here("it needs Redlock"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.guarded_client_from("a", Side::Far).await?;
            let mut b = stage.guarded_client_from("b", Side::Near).await?;
            let old = takes_and_reads(&mut a, COMMON_TTL).await?;
            a.pause()?;
            let paused = now();
            stage.inflict(ServerFault::RestartEmpty).await?;
            let in_time = u128::from(now() - paused) < COMMON_TTL.as_nanos() / 2;
            let new = b.acquire(COMMON_TTL).await?;
            works(&mut b, &new).await?;
            wakes_and_checks(&mut a, &old).await?;
            reached(in_time, "the server came back when A's lease was all but over")
        })
    },
};
