//! The faults and their times. They come from a seed, so a run can be repeated, and form a list, so the simulator can
//! shorten it.

use std::fmt;

use fastrand::Rng;

/// Milliseconds of virtual time.
pub type Millis = u64;

/// A fault with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Its start.
    pub at: Millis,
    /// Its duration.
    pub lasts: Millis,
    /// Its kind.
    pub kind: Kind,
}

/// The kind of a fault. Clients and servers are given by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kind {
    /// Nothing passes between the two.
    Cut { client: usize, server: usize },
    /// Requests and replies between the client and the server take this much longer.
    Slow { client: usize, server: usize, by: Millis },
    /// A server stands still. When it continues, it processes the requests that arrived meanwhile.
    Stop { server: usize },
    /// A server is killed and comes back with what it had.
    Restart { server: usize },
    /// A server is killed and comes back empty.
    Forget { server: usize },
    /// A server's clock jumps ahead, once.
    Jump { server: usize, by: Millis },
    /// A client stands still, wherever it is.
    Pause { client: usize },
}

/// The faults that a plan may have, in addition to those that the algorithm tolerates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Assumptions {
    /// Servers' clocks may jump.
    pub clocks_jump: bool,
    /// Servers may lose their data, and count again as soon as they are back.
    pub servers_forget: bool,
    /// The same with the restart guard: a server does not count until it has been up for one TTL.
    pub guarded: bool,
    /// Clocks may run at rates that differ by more than the drift allows.
    pub clocks_drift: bool,
    /// Clients may be paused between the check of their lease and their write.
    pub writers_pause: bool,
}

/// The clock rates and the faults of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The seed that gave this plan.
    pub seed: u64,
    /// The seed for all that the plan does not list: delays, lost messages, and the times at which clients
    /// want the lock.
    pub world_seed: u64,
    /// Clients that want the lock.
    pub clients: usize,
    /// Servers that vote.
    pub servers: usize,
    /// The TTL of every claim.
    pub ttl: Millis,
    /// How fast each server's clock runs, in millionths of the true rate.
    pub server_rates: Vec<u64>,
    /// How fast each client's clock runs.
    pub client_rates: Vec<u64>,
    /// Whether clients use the restart guard.
    pub guarded: bool,
    /// Whether clients may be paused between the check of their lease and their write.
    pub writers_pause: bool,
    /// The faults.
    pub faults: Vec<Fault>,
}

/// How long a world runs, in TTLs.
const TTLS: u64 = 12;

impl Plan {
    /// The plan of a seed.
    pub fn of(seed: u64, assumptions: Assumptions) -> Self {
        let mut random = Rng::with_seed(seed);
        let clients = random.usize(2..=4);
        let servers = [3, 5, 5, 4][random.usize(0..4)];
        let ttl = [300, 1_000, 10_000][random.usize(0..3)];
        // Each clock gets at most half of the drift allowance, so two clocks differ by less than all of it.
        let spread = if assumptions.clocks_drift { 300_000 } else { 4_500 };
        let mut rate = || 1_000_000 - spread + random.u64(0..=2 * spread);
        let server_rates = (0..servers).map(|_| rate()).collect();
        let client_rates = (0..clients).map(|_| rate()).collect();
        let count = random.usize(0..24);

        let mut plan = Self {
            seed,
            world_seed: seed,
            clients,
            servers,
            ttl,
            server_rates,
            client_rates,
            guarded: assumptions.guarded,
            writers_pause: assumptions.writers_pause,
            faults: Vec::new(),
        };
        plan.faults = (0..count).map(|_| plan.draw_fault(&mut random, assumptions)).collect();
        plan
    }

    /// The same plan with another world seed, and without the fault of this number.
    pub(crate) fn without_fault(&self, number: usize, world_seed: u64) -> Self {
        let mut shorter = Self { world_seed, ..self.clone() };
        shorter.faults.remove(number);
        shorter
    }

    /// How long the world runs.
    pub fn ends(&self) -> Millis {
        self.ttl * TTLS
    }

    fn draw_fault(&self, random: &mut Rng, assumptions: Assumptions) -> Fault {
        let client = random.usize(0..self.clients);
        let server = random.usize(0..self.servers);
        let at = random.u64(0..self.ends());
        let lasts = random.u64(1..=2 * self.ttl);

        loop {
            let kind = match random.u32(0..7) {
                0 | 1 => Kind::Cut { client, server },
                2 => Kind::Slow { client, server, by: random.u64(1..=self.ttl) },
                3 => Kind::Stop { server },
                4 => Kind::Pause { client },
                5 if assumptions.servers_forget || assumptions.guarded => Kind::Forget { server },
                5 => Kind::Restart { server },
                6 if assumptions.clocks_jump => Kind::Jump { server, by: random.u64(1..=2 * self.ttl) },
                _ => continue,
            };
            let is_short = matches!(kind, Kind::Forget { .. } | Kind::Restart { .. });
            return Fault { at, lasts: if is_short { lasts / 8 } else { lasts }, kind };
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, world_seed, clients, servers, ttl, .. } = self;
        writeln!(f, "seed {seed}, world seed {world_seed}: {clients} clients, {servers} servers, TTL {ttl} ms")?;
        for fault in &self.faults {
            writeln!(f, "  {fault}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, lasts, kind } = self;
        write!(f, "{at} ms: ")?;

        match kind {
            Kind::Cut { client, server } => {
                write!(f, "client {client} and server {server} are cut off from each other for {lasts} ms")
            }
            Kind::Slow { client, server, by } => {
                write!(f, "between client {client} and server {server} all takes {by} ms more, for {lasts} ms")
            }
            Kind::Stop { server } => write!(f, "server {server} stands still for {lasts} ms"),
            Kind::Restart { server } => {
                write!(f, "server {server} is killed; it is back with its data after {lasts} ms")
            }
            Kind::Forget { server } => {
                write!(f, "server {server} is killed; it is back without its data after {lasts} ms")
            }
            Kind::Jump { server, by } => write!(f, "the clock of server {server} jumps ahead by {by} ms"),
            Kind::Pause { client } => write!(f, "client {client} stands still for {lasts} ms"),
        }
    }
}
