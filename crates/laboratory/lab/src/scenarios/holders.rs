//! Holders that die or stand still, and holders that release late.

use super::steps::*;

pub(super) const HOLDER_KILLED: Script = Script {
    name: "holder-killed",
    title: "The holder is killed",
    why: "A dead holder cannot release its lock. Either the store notices the death, or the others wait for the TTL.",
    steps: &["A takes the lock", "B waits for it", "A is killed with SIGKILL", "B gets the lock"],
    source: "Gray and Cheriton, Leases (1989)",
    setup: Setup::USUAL,
    expects: |subject| match subject.expires() {
        _ if !subject.everywhere() && (subject.store, subject.client) != (Redis, Fenced) => Err(NotPlayed::Apart),
        true => expect(Verdict::Blocked, "until the TTL ends, the store cannot tell a dead holder from a slow one"),
        false => expect(Verdict::Ok, "the lock ends with the process or its connection"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            // Where the lock must end with its holder, a wait for the TTL must be far beyond the idle limit.
            a.acquire(if stage.on.expires() { TTL } else { TTL * 8 }).await?;
            let (new, waits) = b.begin_to_acquire(TTL, None).await?;
            a.kill().await?;
            gets_it_in_the_end(&mut b, &new, waits).await
        })
    },
};

pub(super) const KILLED_BESIDE_OTHERS: Script = Script {
    name: "killed-beside-others",
    title: "Processes of one host are killed",
    why: "A restarted service must not wait for its own lease, and no client may mistake a live process for a dead \
          one.",
    steps: &[
        "A takes the lock; B and C, on the same host, wait for it",
        "two of the three are killed with SIGKILL, in an order drawn from the seed",
        "the last one gets the lock, reads, and releases it",
    ],
    source: "Gray and Cheriton, Leases (1989); the manual page pidfd_open(2)",
    // The idle limit is half of this scenario's TTL. Redlock can keep votes for a killed waiter for two seconds.
    setup: Setup { idle_limit: TTL.saturating_mul(4), ..Setup::USUAL },
    expects: |subject| match subject.client {
        _ if !subject.everywhere() => Err(NotPlayed::Apart),
        Library if subject.expires() => expect(
            Verdict::Ok,
            "the next client releases the lock of a process that has ended (rule O5 in ARCHITECTURE.md)",
        ),
        Library => subject.not_here("the lock ends with the process or its connection: see `holder-killed`"),
        _ => subject.not_here("this client does not look at processes: see `holder-killed`"),
    },
    play: |stage| {
        Box::pin(async move {
            stage.on_one_host = true;
            let mut clients = Vec::new();
            for name in ["a", "b", "c"] {
                let mut client = stage.client(name).await?;
                let (grant, waits) = client.begin_to_acquire(TTL * 8, None).await?;
                clients.push((client, grant, waits));
                pause(THINKS).await;
            }
            for _ in 0..2 {
                let (mut client, grant, _) = clients.swap_remove(stage.random.usize(..clients.len()));
                stage.freed(&grant, "its process is killed");
                client.kill().await?;
                pause(THINKS.mul_f64(stage.random.f64())).await;
            }
            let (mut last, grant, waits) = clients.remove(0);
            gets_it_in_the_end(&mut last, &grant, waits).await
        })
    },
};

pub(super) const HOLDER_VANISHES: Script = Script {
    name: "holder-vanishes",
    title: "The holder's host vanishes",
    why: "A host that loses power or its network closes no connections.",
    steps: &[
        "A takes the lock and reads; B waits for the lock",
        "the network drops everything between A and the store, and A is killed: to the server, its connections are \
         still open",
        "B gets the lock",
    ],
    source: "Gray and Cheriton, Leases (1989); the manual page tcp(7) on keepalive",
    setup: Setup { cuts_the_network: true, ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        _ if !subject.everywhere() => Err(NotPlayed::Apart),
        (File, _) => subject.not_here("the clients of a directory are on its host and vanish with it"),
        (PostgresSession, _) => subject.not_here(
            "the server drops a vanished host after 35 s, longer than a scenario may take, and only if the host's \
             kernel is gone as well",
        ),
        _ => expect(Verdict::Blocked, "until the TTL ends, the store cannot tell a vanished host from a slow one"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_behind_network("a").await?;
            let mut b = stage.client("b").await?;
            takes_and_reads(&mut a, TTL).await?;
            let (new, waits) = b.begin_to_acquire(TTL, None).await?;
            stage.cut_off(&a).await?;
            pause(ARRIVED).await;
            a.kill().await?;
            gets_it_in_the_end(&mut b, &new, waits).await
        })
    },
};

/// After this time, nothing that A sent before the cut is still on its way.
const ARRIVED: Duration = Duration::from_millis(20);

pub(super) const KLEPPMANN_PAUSE: Script = Script {
    name: "kleppmann-pause",
    title: "Kleppmann's pause",
    why: "A client can be paused between its last check of the lock and its write, so that the write arrives when \
          another client holds the lock. No client can prevent that. Only the resource can reject the write.",
    steps: &[
        "A takes the lock, reads, and checks its lease, which is valid",
        "A is paused (SIGSTOP) just before it sends its write",
        "the lease ends (where leases do not expire, an administrator breaks the lock); B takes the lock, reads and \
         writes",
        "A continues and sends its write",
    ],
    source: "Kleppmann, How to do distributed locking (2016)",
    setup: Setup::USUAL,
    expects: |subject| match subject.fenced() {
        true if subject.everywhere() || (subject.store, subject.client) == (Redis, Fenced) => {
            expect(Verdict::OverlapFenced, "the resource rejects the older fence")
        }
        false if subject.everywhere() => {
            expect(Verdict::Overlap, "without a fence, the resource accepts the late write")
        }
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            a.check(&old).await?.done().await?;
            a.pause()?;
            let (new, waits) = b.begin_to_acquire(TTL, None).await?;
            if !stage.on.expires() {
                stage.freed(&old, "broken by force");
                stage.inflict(ServerFault::Break).await?;
            }
            waits.done().await?;
            works(&mut b, &new).await?;
            wakes_and_writes(&mut a, &old).await?;
            b.release(&new).await?.outcome().await?;
            Ok(Reached::Yes)
        })
    },
};

pub(super) const MACHINE_SUSPENDED: Script = Script {
    name: "machine-suspended",
    title: "The holder's machine is suspended",
    why: "While a machine sleeps, CLOCK_MONOTONIC stops, and so do most timers.",
    steps: &[
        "A takes the lock and reads",
        "A's machine is suspended: A's process and its monotonic clock stop",
        "B gets the lock when the lease ends, reads and writes",
        "A's machine resumes; A writes if its lease seems valid",
    ],
    source: "the manual page clock_gettime(2): CLOCK_MONOTONIC does not count time that the system is suspended",
    // B waits from the suspension until the lease ends.
    setup: Setup { idle_limit: TTL.saturating_mul(3), ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (_, Library) if subject.everywhere() && subject.expires() => expect(
            Verdict::Ok,
            "the client counts leases on a clock that runs while the machine sleeps (rule T2 in ARCHITECTURE.md)",
        ),
        (File, Library) => subject.not_here("its locks do not expire: see `paused-holder-keeps-it`"),
        (PostgresSession, Library) => {
            subject.not_here("its locks do not expire: a sleeping machine keeps them as long as its connections last")
        }
        (_, Monotonic) => expect(Verdict::Overlap, "by the client's clock no time has passed"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let clock = stage.wall_clock()?;
            let mut a = stage.client_on("a", &clock).await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            a.suspend(&clock)?;
            takes_and_works(&mut b).await?;
            let check = a.check(&old).await?;
            a.resume(&clock)?;
            writes_if(check, &mut a, &old).await
        })
    },
};

pub(super) const PAUSED_HOLDER_KEEPS_IT: Script = Script {
    name: "paused-holder-keeps-it",
    title: "A paused holder keeps the lock",
    why: "Where a lock lives as long as its process or connection, a pause only makes the others wait.",
    steps: &[
        "A takes the lock and reads",
        "A is paused for longer than a TTL",
        "B tries for as long and does not get the lock",
        "A continues, writes and releases; B gets the lock",
    ],
    source: "the manual page flock(2)",
    setup: Setup::USUAL,
    expects: |subject| match subject.expires() {
        true => subject.not_here("its leases expire: see `kleppmann-pause`"),
        false => expect(Verdict::Ok, "the lock does not expire"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            a.pause()?;
            let write = a.write(&old).await?;
            let (_, tries) = b.begin_to_acquire(TTL, Some(TTL * 2)).await?;
            let taken = tries.succeeded().await?;
            a.wake()?;
            write.outcome().await?;
            a.release(&old).await?.outcome().await?;
            if !taken {
                b.acquire(TTL).await?;
            }
            Ok(Reached::Yes)
        })
    },
};

pub(super) const DELETE_ANOTHERS_LOCK: Script = Script {
    name: "delete-anothers-lock",
    title: "A late release deletes another client's lock",
    why: "With SET NX and DEL, a release does not check the owner.",
    steps: &[
        "A takes the lock and is paused until its lease has ended",
        "B gets the lock",
        "A continues and releases the lock, which it no longer holds",
        "C tries to get the lock while B holds it",
    ],
    // https://github.com/samcook/RedLock.net/issues/93
    source: "the Redis documentation of SET; RedLock.net issue 93",
    setup: Setup::USUAL,
    expects: |subject| match subject.client {
        _ if !subject.everywhere() => Err(NotPlayed::Apart),
        Library if !subject.expires() => subject.not_here("its grants do not expire"),
        Library if !subject.store.expiry_lag().is_zero() => expect(
            Verdict::Blocked,
            "A's lease ends late; its release removes nothing of B's (rule O2 in ARCHITECTURE.md)",
        ),
        Library => {
            expect(Verdict::Ok, "a release removes only the record of its own grant (rule O2 in ARCHITECTURE.md)")
        }
        RedisPy => {
            expect(Verdict::Overlap, "redis-py deletes nothing of B's, but never reports to A that its lease has ended")
        }
        Naive => expect(Verdict::DoubleGrant, "A deletes B's lock, and C gets it while B holds it"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let mut c = stage.client("c").await?;
            let old = a.acquire(TTL).await?;
            a.pause()?;
            let late = a.release(&old).await?;
            let new = b.acquire(TTL * 4).await?;
            a.wake()?;
            late.outcome().await?;
            let (third, tries) = c.begin_to_acquire(TTL, Some(TTL / 5)).await?;
            if tries.succeeded().await? {
                c.release(&third).await?.outcome().await?;
            }
            b.release(&new).await?.outcome().await?;
            Ok(Reached::Yes)
        })
    },
};
