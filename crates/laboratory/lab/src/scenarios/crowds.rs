//! Many clients, and no fault.

use fastrand::Rng;
use futures_util::future::try_join_all;

use super::steps::*;

pub(super) const CONTENTION: Script = Script {
    name: "contention",
    title: "Contention for one lock",
    why: "The basic case, without a fault.",
    steps: &[
        "Four processes take the lock twelve times each",
        "each reads the resource, waits, writes, and releases the lock",
    ],
    source: "Dijkstra, Solution of a problem in concurrent programming control (1965)",
    // A slow machine, or a repeated round of votes, can leave the lock unused for a while.
    setup: Setup { idle_limit: TTL.saturating_mul(4), ..Setup::USUAL },
    expects: |subject| match subject.everywhere() {
        true => expect(Verdict::Ok, "there is never more than one holder"),
        false => Err(NotPlayed::Apart),
    },
    play: |stage| {
        Box::pin(async move {
            let mut clients = Vec::new();
            for name in ["a", "b", "c", "d"] {
                clients.push(stage.client(name).await?);
            }
            let turns =
                clients.into_iter().map(|client| takes_turns(client, 12, stage.random.fork(), |_| Holding::Alone));
            try_join_all(turns).await?;
            Ok(Reached::Yes)
        })
    },
};

pub(super) const READERS_AND_WRITERS: Script = Script {
    name: "readers-and-writers",
    title: "Readers and writers want one lock",
    why: "A store that miscounts readers lets a writer in beside them.",
    steps: &[
        "A and B take the lock as readers at the same time; C tries as a writer and finds it busy",
        "A and B release it",
        "three readers and two writers, C among them, take it eight times each",
    ],
    source: "Courtois, Heymans and Parnas, Concurrent control with readers and writers (1971)",
    setup: Setup { idle_limit: TTL.saturating_mul(4), ..Setup::USUAL },
    expects: |subject| match subject.shares() {
        true => expect(
            Verdict::Ok,
            "a writer is always alone, and no reader has an older fence than the writer before it (rule F3 in \
             ARCHITECTURE.md)",
        ),
        false => subject.not_here("it has neither shared locks nor permits"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let mut c = stage.client("c").await?;
            let one = a.acquire_as(Holding::Shared, TTL).await?;
            let two = b.acquire_as(Holding::Shared, TTL).await?;
            let (_, tries) = c.begin_to_acquire(TTL, Some(TTL / 10)).await?;
            if tries.accepted().await? {
                return Ok(Reached::Yes); // beside two readers: the checker reports it
            }
            a.release(&one).await?.done().await?;
            b.release(&two).await?.done().await?;
            let d = stage.client("d").await?;
            let e = stage.client("e").await?;
            let readers = [a, b, d].map(|client| (client, Holding::Shared));
            let crowd = readers.into_iter().chain([c, e].map(|client| (client, Holding::Alone)));
            let turns = crowd.map(|(client, holding)| takes_turns(client, 8, stage.random.fork(), move |_| holding));
            try_join_all(turns).await?;
            Ok(Reached::Yes)
        })
    },
};

pub(super) const PERMITS: Script = Script {
    name: "permits",
    title: "Contention for a semaphore",
    why: "A semaphore that only counts can let in one client too many. Here, permits are numbered.",
    steps: &[
        "A takes two of three permits and B takes the third; C tries and gets none",
        "A and B release theirs",
        "four processes take one or two permits, eight times each",
    ],
    source: "Dijkstra, Over de sequentialiteit van procesbeschrijvingen (1962): semaphores",
    setup: Setup { idle_limit: TTL.saturating_mul(4), ..Setup::USUAL },
    expects: |subject| match subject.shares() {
        true => expect(Verdict::Ok, "never more permits than there are, and none of them twice"),
        false => subject.not_here("it has neither shared locks nor permits"),
    },
    play: |stage| {
        Box::pin(async move {
            let mut a = stage.client("a").await?;
            let mut b = stage.client("b").await?;
            let mut c = stage.client("c").await?;
            let two = a.acquire_as(permits(2), TTL).await?;
            let one = b.acquire_as(permits(1), TTL).await?;
            let (_, tries) = c.begin_to_hold(permits(1), TTL, Some(TTL / 10), true).await?;
            if tries.accepted().await? {
                return Ok(Reached::Yes); // one too many: the checker reports it
            }
            a.release(&two).await?.done().await?;
            b.release(&one).await?.done().await?;
            let clients = [a, b, c, stage.client("d").await?];
            let one_or_two = |random: &mut Rng| permits(random.u32(1..=2));
            try_join_all(clients.map(|client| takes_turns(client, 8, stage.random.fork(), one_or_two))).await?;
            Ok(Reached::Yes)
        })
    },
};

/// How many permits there are.
const LIMIT: u32 = 3;

fn permits(count: u32) -> Holding {
    Holding::Permits { count, limit: LIMIT }
}

/// Takes the lock again and again, each time as `holding` says. Readers read, and a client that is alone also writes.
async fn takes_turns(
    mut client: ClientProcess,
    turns: u32,
    mut random: Rng,
    holding: impl Fn(&mut Rng) -> Holding,
) -> Result<(), Stop> {
    for _ in 0..turns {
        let holding = holding(&mut random);
        // Naive clients do not renew, so the TTL must outlast a stall of the machine.
        let grant = client.acquire_as(holding, TTL * 3).await?;
        if !matches!(holding, Holding::Permits { .. }) {
            client.read(&grant).await?.done().await?;
        }
        pause(Duration::from_millis(random.u64(0..4))).await;
        if holding == Holding::Alone {
            client.write(&grant).await?.done().await?;
        }
        client.release(&grant).await?.done().await?;
    }
    Ok(())
}
