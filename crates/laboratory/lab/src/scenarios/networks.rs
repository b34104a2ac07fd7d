//! Networks that lose, delay and repeat messages.

use super::steps::*;

pub(super) const WRITE_IN_FLIGHT: Script = Script {
    name: "write-in-flight",
    title: "A write arrives after the lock has passed on",
    why: "A delayed packet can arrive after its sender has died.",
    steps: &[
        "A takes the lock and reads",
        "A sends its write, the network delays it, and A is killed",
        "B gets the lock, reads and writes",
        "A's write arrives",
    ],
    source: "Burrows, The Chubby lock service (2006), section 2.4",
    setup: Setup::USUAL,
    expects: |subject| match subject.fenced() {
        _ if !subject.everywhere() && (subject.store, subject.client) != (Redis, Fenced) => Err(NotPlayed::Apart),
        true => expect(Verdict::OverlapFenced, "the resource rejects the older fence"),
        false => expect(Verdict::Overlap, "without a fence, the resource accepts the late write"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_behind_network("a").await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            stage.set_network_to_resource(&a, Condition::SlowRequests(UNTIL_DELIVERED))?;
            let _never_answered = a.write(&old).await?;
            let network = a.to_resource.take().expect("its condition was just set");
            let delayed = tokio::time::timeout(UNTIL_DELIVERED, network.delayed_request()).await;
            delayed.map_err(|_| Stop::Ineffective("the network has delayed no write".to_owned()))?;
            a.kill().await?;
            let new = takes_and_works(&mut b).await?;
            let is_late_write = |event: &Event| matches!(&event.what, What::Write { grant, .. } if *grant == old);
            let already = stage.events().iter().any(is_late_write);
            network.end_delays();
            stage.until("the late write", is_late_write).await?;
            b.release(&new).await?.outcome().await?;
            reached(!already, "the write was faster than B")
        })
    },
};

/// Longer than the scenario, which delivers the write itself when B has written.
const UNTIL_DELIVERED: Duration = Duration::from_secs(60);

pub(super) const LATE_REPLY: Script = Script {
    name: "late-reply",
    title: "The grant arrives after its lease has ended",
    why: "A lease counts from before the request. A client that counts from the reply trusts an expired lease.",
    steps: &[
        "The network delays every reply to A for longer than the TTL",
        "A asks for the lock",
        "B asks for it when A has its reply",
    ],
    // https://github.com/mike-marcacci/node-redlock/issues/296
    source: "node-redlock issue 296",
    // Nobody has the lock while A waits for its replies. On etcd, A also needs a session, and starts over if that
    // expires between two replies.
    setup: Setup { idle_limit: LATE.saturating_mul(30), ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (File, _) => subject.not_here("there is no network between a directory and its clients"),
        (PostgresSession, _) => {
            subject.not_here("the client waits 3 s at most for a reply, and a session's grant does not end before that")
        }
        (_, Library) if subject.everywhere() => {
            expect(Verdict::Ok, "the client rejects a grant after its deadline (rule T1 in ARCHITECTURE.md)")
        }
        (Redis, RedisPy | Naive) => expect(Verdict::Overlap, "the client accepts the late grant"),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_behind_network("a").await?;
            let mut b = stage.client("b").await?;
            takes_and_releases(&mut a, TTL).await?;
            stage.set_network_to_store(&a, Condition::SlowReplies(LATE))?;
            let asked = now();
            let (old, asks) = a.begin_to_hold(Holding::Alone, SHORT, Some(Duration::ZERO), false).await?;
            let granted = asks.succeeded().await?;
            let late = u128::from(now() - asked) >= LATE.as_nanos();
            stage.set_network_to_store(&a, Condition::Fair)?;
            b.acquire(TTL).await?;
            if granted {
                a.release(&old).await?.outcome().await?;
            }
            reached(late, "the answer was not late")
        })
    },
};

const SHORT: Duration = Duration::from_millis(250);
/// The delay of a reply. It is longer than `SHORT`, also where TTLs are whole seconds, and shorter than the clients'
/// timeout.
const LATE: Duration = Duration::from_millis(1200);

pub(super) const LOST_REPLY: Script = Script {
    name: "lost-reply",
    title: "The reply to an acquire is lost",
    why: "Then nobody knows that the lock is held, and nobody can release it.",
    steps: &["Every reply to A is lost", "A asks for the lock and gives up", "B asks for the lock"],
    // https://issues.apache.org/jira/browse/CURATOR-79
    source: "Apache Curator, CURATOR-79",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (File, _) => subject.not_here("there is no network between a directory and its clients"),
        (ZooKeeper, Library) => expect(
            Verdict::Blocked,
            "the client abandons a session without replies, and the session lasts until it expires",
        ),
        (Described(_), _) => subject.not_here("the client reads before it writes, so without replies it takes nothing"),
        (Mysql, Library) => expect(
            Verdict::Blocked,
            "a connection carries one statement at a time, so the release waits until the reply is overdue",
        ),
        (_, Library) if subject.everywhere() => {
            expect(Verdict::Ok, "the client releases the lock in the background, and that request arrives")
        }
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_behind_network("a").await?;
            let mut b = stage.client("b").await?;
            // On ZooKeeper and MySQL, B may wait for the expiry. Elsewhere, such a wait must be far beyond the idle
            // limit.
            let ttl = if matches!(stage.on.store, ZooKeeper | Mysql) { TTL * 2 } else { TTL * 8 };
            takes_and_releases(&mut a, ttl).await?;
            let observer = stage.observer().await?;
            stage.set_network_to_store(&a, Condition::LostReplies)?;
            let (lost, asks) = a.begin_to_acquire(ttl, Some(TTL / 4)).await?;
            let applied = observer.sees(&lost, TTL / 4).await?;
            let (outcome, why) = asks.outcome().await?;
            b.acquire(TTL).await?;
            stage.set_network_to_store(&a, Condition::Fair)?;
            match outcome {
                Outcome::Failed => reached(applied, "the store was not seen to apply it"),
                Outcome::Yes | Outcome::No => reached(false, format!("A was answered: {why}")),
            }
        })
    },
};

pub(super) const DUPLICATE_REQUEST: Script = Script {
    name: "duplicate-request",
    title: "A request arrives twice",
    why: "A proxy that repeats a request after a timeout takes a lock for a client that has already released it.",
    steps: &[
        "A takes the lock; the network keeps a copy of the request",
        "A releases the lock, and its process ends",
        "the copy arrives half a second later, on another connection",
        "B asks for the lock",
    ],
    source: "Burrows, The Chubby lock service (2006), section 2.4: messages may be delivered late and out of order",
    setup: Setup::USUAL,
    expects: |subject| match (subject.store, subject.client) {
        (Redis | Sentinel | Cluster | Redlock, Library) => {
            expect(Verdict::Blocked, "nobody renews the lock, and it expires after its TTL")
        }
        (File, _) => subject.not_here("there is no network between a directory and its clients"),
        (Described(_), _) => {
            subject.not_here("a write names the version that it replaces, so its copy changes nothing")
        }
        (Postgres | PostgresSession | Mysql | Etcd | ZooKeeper, _) => {
            subject.not_here("the proxy repeats bytes, which mean nothing on another connection of these protocols")
        }
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_behind_network("a").await?;
            let mut b = stage.client("b").await?;
            let observer = stage.observer().await?;
            stage.set_network_to_store(&a, Condition::Duplicates(LATER))?;
            let grant = a.acquire(TTL).await?;
            stage.set_network_to_store(&a, Condition::Fair)?;
            a.release(&grant).await?.done().await?;
            // A live client of Redlock would repeat its release, but only if a vote was still missing at its grant.
            a.kill().await?;
            let again = observer.sees(&grant, LATER * 4).await?;
            b.acquire(TTL).await?;
            reached(again, "the request was not seen to arrive again")
        })
    },
};

/// The delay of the copy. A has released the lock long before.
const LATER: Duration = Duration::from_millis(500);

pub(super) const LOST_RENEWAL_REPLIES: Script = Script {
    name: "lost-renewal-replies",
    title: "The replies to renewals are lost",
    why: "The store extends the lease, but the holder cannot know that. It must stop at the deadline that it knows.",
    steps: &[
        "A takes the lock",
        "from then on every reply to A is lost, but its renewals arrive",
        "B waits for the lock",
        "A learns of the loss at its deadline",
    ],
    source: "Gray and Cheriton, Leases (1989)",
    // The idle limit is shorter than the wait for an expiry.
    setup: Setup { idle_limit: Duration::from_millis(800), ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (File | PostgresSession, _) => subject.not_here("its locks are not renewed"),
        (Described(_), _) => {
            expect(Verdict::Blocked, "a release needs a reply before it writes, and the lease ends late")
        }
        (_, Library) if subject.everywhere() => expect(
            Verdict::Ok,
            "the client reports the loss at the deadline, and the release that it sends then arrives (rule L3 in \
             ARCHITECTURE.md)",
        ),
        _ => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_behind_network("a").await?;
            let mut b = stage.client("b").await?;
            takes_and_releases(&mut a, TTL).await?;
            let grant = a.acquire(TTL).await?;
            stage.renewals(&grant, TAUGHT_BY).await?;
            stage.set_network_to_store(&a, Condition::LostReplies)?;
            let before = a.arrived();
            let (_, waits) = b.begin_to_acquire(TTL, None).await?;
            // Until A learns of the loss, it sends nothing but renewals.
            let mut renewals_arrived = false;
            let loss_reported = |events: &[Event]| {
                let loss_reported = events.iter().any(|event| is_loss(event, &grant));
                renewals_arrived |= !loss_reported && a.arrived() > before;
                loss_reported
            };
            stage.until_all("A is told", loss_reported).await?;
            waits.done().await?;
            stage.set_network_to_store(&a, Condition::Fair)?;
            reached(renewals_arrived, "no renewal was seen to arrive")
        })
    },
};

/// The first renewals send a script or prepare a statement. From then on, each renewal is one request.
const TAUGHT_BY: usize = 2;

pub(super) const CUT_OFF: Script = Script {
    name: "cut-off",
    title: "The holder is cut off from the store",
    why: "It must stop by its own clock.",
    steps: &[
        "A takes the lock and reads",
        "A loses its connection to the store, but still reaches the resource",
        "where locks do not expire, an administrator ends A's session, without A noticing",
        "B gets the lock when the lease ends, reads and writes",
        "A writes if its lease seems valid",
    ],
    // https://github.com/dv/redis-semaphore/issues/9 and https://github.com/dv/redis-semaphore/issues/24
    source: "redis-semaphore issues 9 and 24",
    // B waits from the cut until the lease ends.
    setup: Setup { idle_limit: TTL.saturating_mul(3), cuts_the_network: true, ..Setup::USUAL },
    expects: |subject| match (subject.store, subject.client) {
        (File, _) => subject.not_here("there is no network between a directory and its clients"),
        _ if !subject.everywhere() && (subject.store, subject.client) != (Redis, Fenced) => Err(NotPlayed::Apart),
        (PostgresSession, Library) => expect(
            Verdict::OverlapFenced,
            "the holder relies on its session for 15 s after the last reply, and an administrator can end the session \
             sooner: only the fence helps then",
        ),
        (_, Library | Fenced) => expect(
            Verdict::Ok,
            "the client reports the loss at the deadline, before the store grants the lock again (rule L1 in \
             ARCHITECTURE.md)",
        ),
        (_, RedisPy) => expect(Verdict::Overlap, "redis-py does not report the loss"),
        (_, Kazoo) => expect(Verdict::Ok, "kazoo reports that the session is in doubt"),
        (_, Etcdctl) => {
            expect(Verdict::Overlap, "etcdctl lets its command run until it knows that the lease has ended")
        }
        (_, Naive) => expect(Verdict::Overlap, "the client writes without a check"),
        (_, Monotonic | Counter | Advisory) => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client_behind_network("a").await?;
            let mut b = stage.client("b").await?;
            let old = takes_and_reads(&mut a, TTL).await?;
            stage.cut_off(&a).await?;
            if !stage.on.expires() {
                stage.freed(&old, "its session was ended");
                stage.inflict(ServerFault::EndSessions).await?;
            }
            takes_and_works(&mut b).await?;
            checks_and_writes(&mut a, &old).await
        })
    },
};
