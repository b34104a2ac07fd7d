//! Draws the faults of a storm from its seed.

use std::{collections::HashMap, fmt, time::Duration};

use fastrand::Rng;
use fencepost_servers::Condition;
use fencepost_workload::{LOCKS, TTL};

use super::{
    cloud::CloudFault,
    setup::{self, Setup},
};
use crate::deployment::{SLOW_WRITE, ServerFault};

/// The target of all faults that are not those of one client.
pub(super) const STORE: &str = "store";

/// The time after the servers' last fault, in which the judge can often check only fences.
const LONGEST_ENDING: Duration = Duration::from_secs(30);

/// A server needs time to come back, and clients need time to work with it.
const RECOVERY_TIME: Duration = TTL.saturating_mul(2);

/// A fault with its time. Each target has one fault at a time; those of different targets overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// Its place among the faults of the seed, from 1.
    pub number: usize,
    pub(super) target: String,
    pub(super) fault: Fault,
    pub(super) after: Duration,
    pub(super) lasts: Duration,
    /// The clients begin a burst before each fault. It strikes after this many replies, while requests are in flight.
    pub(super) replies: u32,
    /// A bit mask of the servers that a network fault affects. If it selects none, the fault affects all.
    pub(super) servers: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Client(ClientFault),
    /// At the set-up's store with this index.
    Server(usize, ServerFault),
    Break(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientFault {
    Kill,
    Pause,
    /// Breaks the open connections.
    Reset,
    Network(Condition),
    /// Delays requests and closes their connections, so that the client's next requests overtake them.
    Reorder,
    /// Sets the wall clock wrong by this many seconds.
    Clock(i64),
    Cloud(CloudFault),
}

pub(super) fn draw(setup: &Setup, clients: &[String], seed: u64, length: Duration) -> Vec<Planned> {
    let mut rng = Rng::with_seed(seed);
    let mut faults = Vec::new();
    let mut busy_until = HashMap::new();
    let mut last = setup.stores.first().and_then(|store| setup::last(*store));
    let ending = length - (length / 5).min(LONGEST_ENDING);
    let mut after = Duration::from_millis(300);
    while after < length || last.is_some() {
        let late = last.take_if(|_| after > ending);
        let (target, fault) = match late {
            Some(fault) => (STORE, Fault::Server(0, fault)),
            None if !setup.is_in_memory() && after <= ending && rng.u8(..8) == 0 => {
                (STORE, of_the_store(setup, &mut rng))
            }
            None => {
                // The first two clients use the library. They do the most, so they get more faults.
                let among = if rng.bool() { clients.len() } else { clients.len().min(2) };
                // A kill cleans up what a client has leaked, and ends its stalls. Both must last until the checks.
                let may_kill = !setup.is_in_memory() && after < length / 2;
                let client = rng.usize(..among);
                let fault = if setup.has_a_cloud(client) && rng.bool() {
                    ClientFault::Cloud(CloudFault::ALL[rng.usize(..CloudFault::ALL.len())])
                } else {
                    of_a_client(setup, may_kill, &mut rng)
                };
                (&*clients[client], Fault::Client(fault))
            }
        };

        let lasts = match fault {
            // The fault must outlast one write, or no client would reach its timeout.
            Fault::Server(_, ServerFault::SlowWrites) => SLOW_WRITE + span(&mut rng),
            // A move must last long enough for locks to change hands meanwhile.
            Fault::Server(_, ServerFault::MoveSlots) => TTL / 2 + span(&mut rng),
            _ if fault.lasts() => span(&mut rng),
            _ => Duration::ZERO,
        };

        if late.is_some() || busy_until.get(target).is_none_or(|until| *until < after) {
            let rest = if target == STORE { RECOVERY_TIME } else { Duration::ZERO };
            busy_until.insert(target, after + lasts + rest);
            let number = faults.len() + 1;
            let replies = rng.u32(1..6);
            let servers = if rng.bool() { u8::MAX } else { rng.u8(..) };
            faults.push(Planned { number, target: target.to_owned(), fault, after, lasts, replies, servers });
        }
        after += Duration::from_millis(rng.u64(100..900));
    }

    faults
}

/// Most faults are shorter than a lease, and some are longer.
fn span(rng: &mut Rng) -> Duration {
    TTL * if rng.u8(..5) == 0 { rng.u32(50..150) } else { rng.u32(1..25) } / 100
}

fn of_the_store(setup: &Setup, rng: &mut Rng) -> Fault {
    let store = rng.usize(..setup.stores.len());
    let faults = setup::repeatable(setup.stores[store]);
    match faults.get(rng.usize(..=faults.len())) {
        Some(fault) => Fault::Server(store, *fault),
        None => Fault::Break(LOCKS[rng.usize(..LOCKS.len())]),
    }
}

fn of_a_client(setup: &Setup, may_kill: bool, rng: &mut Rng) -> ClientFault {
    match rng.u8(..if setup.has_a_network() { 18 } else { 4 }) {
        0..2 if may_kill => ClientFault::Kill,
        0..4 => ClientFault::Pause,
        4..8 => ClientFault::Reset,
        8 => ClientFault::Clock(if rng.bool() { 3600 } else { -3600 }),
        9 => ClientFault::Network(Condition::SlowRequests(span(rng))),
        10 => ClientFault::Network(Condition::SlowReplies(span(rng))),
        11 => ClientFault::Network(Condition::LostRequests),
        12 => ClientFault::Network(Condition::LostReplies),
        13 => ClientFault::Network(Condition::Silence),
        14 => ClientFault::Network(Condition::Cut),
        _ => ClientFault::Reorder,
    }
}

impl Fault {
    fn lasts(self) -> bool {
        match self {
            Fault::Client(fault) => !matches!(fault, ClientFault::Kill | ClientFault::Reset),
            Fault::Server(_, fault) => setup::remedy(fault).is_some(),
            Fault::Break(_) => false,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Server(_, fault) => f.write_str(fault.word()),
            Fault::Break(lock) => write!(f, "lock {lock} broken by force"),
            Fault::Client(ClientFault::Kill) => f.write_str("killed and restarted"),
            Fault::Client(ClientFault::Pause) => f.write_str("paused"),
            Fault::Client(ClientFault::Reset) => f.write_str("connections reset"),
            Fault::Client(ClientFault::Reorder) => f.write_str("requests overtaken"),
            Fault::Client(ClientFault::Clock(seconds)) => write!(f, "wall clock {seconds:+} s"),
            Fault::Client(ClientFault::Cloud(fault)) => fault.fmt(f),
            Fault::Client(ClientFault::Network(condition)) => match condition {
                Condition::SlowRequests(delay) => write!(f, "requests {delay:?} late"),
                Condition::SlowReplies(delay) => write!(f, "replies {delay:?} late"),
                Condition::LostRequests => f.write_str("requests lost"),
                Condition::LostReplies => f.write_str("replies lost"),
                Condition::Cut => f.write_str("connections refused"),
                _ => f.write_str("partitioned"),
            },
        }
    }
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, target, fault, after, lasts, .. } = self;
        write!(f, "fault {number} at {:.1} s, {target}: {fault}", after.as_secs_f64())?;
        if lasts.is_zero() { Ok(()) } else { write!(f, " for {lasts:?}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storm::{SETUPS, Storm};

    #[test]
    fn each_store_that_speaks_http_has_the_faults_of_a_cloud() {
        for store in fencepost_servers::STORES {
            let setup = SETUPS.iter().find(|setup| setup.name == store.name).unwrap();
            let faults = Storm::new(setup, 1, Duration::from_secs(600), "fencepost".into()).faults();
            for fault in CloudFault::ALL.map(ClientFault::Cloud).map(Fault::Client) {
                assert!(faults.iter().any(|planned| planned.fault == fault), "{}: {fault}", store.name);
            }
        }
    }

    #[test]
    fn each_other_server_has_slow_writes() {
        for name in ["postgres", "postgres-session", "mysql", "mysql-session", "redis", "etcd", "zookeeper"] {
            let setup = SETUPS.iter().find(|setup| setup.name == name).unwrap();
            let faults = Storm::new(setup, 1, Duration::from_secs(600), "fencepost".into()).faults();
            assert!(faults.iter().any(|planned| planned.fault == Fault::Server(0, ServerFault::SlowWrites)), "{name}");
        }
    }

    #[test]
    fn the_seed_decides_the_faults() {
        for setup in SETUPS.iter() {
            let faults = |seed| Storm::new(setup, seed, Duration::from_secs(60), "fencepost".into()).faults();
            assert_eq!(faults(1), faults(1));
            assert_ne!(faults(1), faults(2));
        }
    }
}
