//! R1 within one client: a crowd of its callers at one lock harms none of its other locks, on a distant server too.

use std::{convert::Infallible, time::Duration};

use fencepost::{Attempt, Efficiency, Error, Locks};
use fencepost_core::claim::{Mode, Release};
use fencepost_servers::Condition;
use tokio::task::JoinSet;

use crate::{
    site::{DoesNotApply, Site, Verdict},
    steps::{
        EfficientLease, LONG, SHORT, SOON, acquired, eventually, has, locks, locks_at, ms, now, sleep, take, waiters,
        within,
    },
};

const CALLERS: u32 = 200;
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The TTL of the client's other leases. Each crowd stays for longer, so they survive only by their renewals.
const TTL: Duration = SHORT.saturating_mul(3);
/// How long a request for another lock may take.
const OTHERS_WITHIN: Duration = Duration::from_secs(5);

/// The callers wait for as long as a busy test machine may need. One round trip for each would still take longer.
pub async fn r1_a_crowd_at_one_lock_harms_no_other(site: &dyn Site) -> Verdict {
    let callers = if site.is_prompt_in_a_crowd() { CALLERS } else { CALLERS * site.crowd() as u32 / 100 };
    let crowd =
        Crowd { lock: "crowded", callers, mode: Mode::Exclusive, wait: SOON, arrives_within: Duration::ZERO, calls: 2 };
    harms_no_other(site, crowd).await;
    Ok(())
}

/// The callers come all at once or one after the other, and as writers, as readers or for a single attempt.
pub async fn r1_an_impatient_crowd_at_one_lock_harms_no_other(site: &dyn Site) -> Verdict {
    let second = Duration::from_secs(1);
    let at_once = Crowd {
        lock: "at-once",
        callers: CALLERS,
        mode: Mode::Exclusive,
        wait: second,
        arrives_within: Duration::ZERO,
        calls: 6,
    };
    let steady = Crowd { lock: "steady", arrives_within: second, ..at_once };
    let readers = Crowd { lock: "readers", mode: Mode::Shared, ..steady };
    let single_attempts = Crowd { lock: "single-attempts", wait: Duration::ZERO, ..steady };
    for crowd in [at_once, steady, readers, single_attempts].into_iter().filter(|crowd| has(site, crowd.mode)) {
        harms_no_other(site, crowd).await;
    }
    Ok(())
}

/// On MySQL, the clients' batches for the lock's one row get in each other's way, but the server is healthy.
pub async fn c2_the_crowds_of_many_clients_hear_that_the_lock_is_busy(site: &dyn Site) -> Verdict {
    const CLIENTS: u32 = 4;
    if site.capabilities().store != "MySQL" {
        return Err(DoesNotApply("the store does not rewrite one row for each batch of claims"));
    }
    let second = Duration::from_secs(1);
    let crowd = Crowd {
        lock: "crowded",
        callers: CALLERS,
        mode: Mode::Exclusive,
        wait: second,
        arrives_within: second,
        calls: 6,
    };
    let holder = locks(site).await;
    let held = take(&holder, crowd.lock, LONG * 2).await;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(locks_at(site, &site.disturbed_url().unwrap_or_else(|_| site.url())).await);
    }
    site.network().iter().for_each(|network| network.set(Condition::SlowReplies(ROUND_TRIP)));

    let is_prompt = site.is_prompt_in_a_crowd();
    let callers = clients.iter().flat_map(|client| (0..crowd.callers).map(move |number| (client.clone(), number)));
    let calls: JoinSet<_> = callers.map(|(client, number)| crowd.call(client, number, is_prompt)).collect();
    calls.join_all().await;
    held.check().expect("the holder has its lease");
    eventually(LONG / 4, "the crowds have left the queue", async || waiters(holder.store(), crowd.lock).await == 0)
        .await;
    Ok(())
}

#[derive(Clone, Copy, Debug)]
struct Crowd {
    /// The lock that the crowd asks for. Each crowd has its own, because a new client may estimate the server's clock
    /// differently, and still see the previous crowd's expired leases as held.
    lock: &'static str,
    callers: u32,
    mode: Mode,
    /// The wait timeout of each call.
    wait: Duration,
    /// The first calls are spread over this time.
    arrives_within: Duration,
    /// How often each caller asks for the lock.
    calls: u32,
}

async fn harms_no_other(site: &dyn Site, crowd: Crowd) {
    let holder = locks(site).await;
    let mut held = take(&holder, crowd.lock, LONG * 2).await;
    let client = locks_at(site, &site.disturbed_url().unwrap_or_else(|_| site.url())).await;
    let mut leases = Vec::new();
    for number in 0..5 {
        leases.push(take(&client, &format!("held/{}/{number}", crowd.lock), TTL).await);
    }
    site.network().iter().for_each(|network| network.set(Condition::SlowReplies(ROUND_TRIP)));

    let is_prompt = site.is_prompt_in_a_crowd();
    let callers: JoinSet<_> = (0..crowd.callers).map(|number| crowd.call(client.clone(), number, is_prompt)).collect();
    tokio::select! {
        _ = callers.join_all() => {}
        never = use_other_locks(&client, &leases[0]), if is_prompt => match never {},
    }

    for lease in leases {
        lease.check().unwrap_or_else(|loss| panic!("{crowd:?}: {loss}"));
        if is_prompt {
            release(lease).await;
        }
    }
    if is_prompt {
        eventually(LONG / 4, "the crowd has left the queue", async || waiters(holder.store(), crowd.lock).await == 0)
            .await;
    }
    site.network().iter().for_each(|network| network.set(Condition::Fair));
    client.close().await;
    let released = within(LONG, "the holder releases the crowded lock", held.release()).await;
    assert!(!is_prompt || matches!(released, Ok(Release::Released)), "{released:?}");
    // Even a store that is slow to let the crowd go must do so in the end.
    eventually(LONG * 2, "the lock is free", async || {
        holder.store().inspect(None).await.is_ok_and(|locks| locks.is_empty())
    })
    .await;
}

/// Takes and releases free locks, and reads a lease as a shared service does before it renews one.
async fn use_other_locks(client: &Locks<Efficiency>, lease: &EfficientLease) -> Infallible {
    loop {
        release(acquired(client.lock("free").ttl(LONG).wait(OTHERS_WITHIN).attempt().await)).await;
        let holder = within(OTHERS_WITHIN, "reading a lease", client.store().holder(lease.name(), lease.owner())).await;
        assert!(holder.expect("an answer").is_some(), "the store has lost a lease");
        sleep(ms(100)).await;
    }
}

async fn release(mut lease: EfficientLease) {
    let released = within(OTHERS_WITHIN, "the release of another lock", lease.release()).await;
    assert_eq!(released.expect("an answer"), Release::Released);
}

impl Crowd {
    async fn call(self, client: Locks<Efficiency>, number: u32, is_prompt: bool) {
        sleep(self.arrives_within * number / self.callers).await;
        for _ in 0..self.calls {
            let began = now();
            let is_busy = self.is_busy(&client).await;
            let took = now().since(began);
            match is_busy {
                Ok(is_busy) => assert!(is_busy, "{self:?}: a caller got the lock"),
                Err(error) => assert!(!is_prompt, "{self:?}: a caller must hear that the lock is busy: {error}"),
            }
            let limit = self.wait + self.wait.max(ms(1000));
            assert!(!is_prompt || took < limit, "{self:?}: a call took {took:?}");
            sleep(self.arrives_within.saturating_sub(took)).await;
        }
    }

    async fn is_busy(self, client: &Locks<Efficiency>) -> Result<bool, Error> {
        Ok(if self.mode == Mode::Shared {
            matches!(client.read_write(self.lock).read().wait(self.wait).attempt().await?, Attempt::Busy(_))
        } else {
            matches!(client.lock(self.lock).wait(self.wait).attempt().await?, Attempt::Busy(_))
        })
    }
}
