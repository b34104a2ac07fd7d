use std::{fmt::Write, net::SocketAddr};

use crate::{
    network::{Condition, Network},
    patience::wait_until,
    port::free_address,
    process::started,
    redis::{RedisServer, Reply},
};

/// The service name in the sentinels' configuration.
pub const SERVICE: &str = "locks";

/// A master with two replicas, watched by three sentinels of which two agree on a failover.
///
/// A crash is noticed after half a second. Once started, a write reaches both replicas and a failover is possible.
#[derive(Debug)]
pub struct SentinelSet {
    servers: Vec<RedisServer>,
    sentinels: Vec<RedisServer>,
    /// The relay in front of each server, if the set was started apart.
    relays: Vec<Network>,
}

impl SentinelSet {
    /// Starts a set.
    pub fn start() -> Self {
        Self::start_with(None)
    }

    /// Starts a set whose sentinels demand a password.
    pub fn start_with(password: Option<&str>) -> Self {
        let start = || {
            let addresses: [SocketAddr; 3] = std::array::from_fn(|_| free_address());
            Self::try_start(addresses, addresses, Vec::new(), password)
        };
        let set = started("one of three servers and three sentinels", start);
        set.settle();
        set
    }

    /// Starts a set whose servers can be [cut off](SentinelSet::cut_off). The other servers and the sentinels reach
    /// each server through a relay.
    pub async fn start_apart() -> Self {
        for _ in 0..10 {
            let addresses: [SocketAddr; 3] = std::array::from_fn(|_| free_address());
            let mut relays = Vec::new();
            for address in addresses {
                relays.push(Network::before(address).await.expect("a free port"));
            }

            let known: [SocketAddr; 3] = std::array::from_fn(|number| relays[number].address);
            // The start blocks, so it gets its own thread, and the relays keep running.
            let started = tokio::task::spawn_blocking(move || {
                let set = Self::try_start(addresses, known, relays, None)?;
                set.settle();
                Some(set)
            });
            if let Some(set) = started.await.expect("three servers and three sentinels") {
                return set;
            }
        }

        panic!("three servers and three sentinels do not find each other")
    }

    /// `known` has the address at which the others reach each server.
    fn try_start(
        addresses: [SocketAddr; 3],
        known: [SocketAddr; 3],
        relays: Vec<Network>,
        password: Option<&str>,
    ) -> Option<Self> {
        let mut servers = Vec::new();
        for (number, address) in addresses.into_iter().enumerate() {
            let own = known[number].port().to_string();
            let master = known[0].port().to_string();
            // The master sends its data at once, and does not wait for further replicas.
            let mut settings = vec!["--repl-diskless-sync-delay", "0"];
            settings.extend(["--replica-announce-ip", "127.0.0.1", "--replica-announce-port", &own]);
            if number > 0 {
                settings.extend(["--replicaof", "127.0.0.1", &master]);
            }
            servers.push(RedisServer::start_at(address, &settings)?);
        }

        let places: Vec<_> =
            (1..=3).map(|number| Place { address: free_address(), id: format!("{number:040}") }).collect();
        let sentinel = |place: &Place| {
            let lines = configuration(known, &places, &place.id, password);
            RedisServer::start_sentinel(place.address, &lines, password)
        };
        let sentinels = places.iter().map(sentinel).collect::<Option<_>>()?;
        Some(Self { servers, sentinels, relays })
    }

    /// Cuts a server off from the others and from the sentinels, not from clients that know its own address: nothing
    /// arrives, and connections stay open. For a set that was [started apart](SentinelSet::start_apart).
    pub fn cut_off(&self, server: &RedisServer) {
        let known = self.known_at(server);
        self.relays.iter().filter(|relay| relay.address == known).for_each(|relay| relay.set(Condition::Silence));
    }

    /// The address at which the others reach a server.
    pub fn known_at(&self, server: &RedisServer) -> SocketAddr {
        let number = self.servers.iter().position(|other| other.address() == server.address());
        number.and_then(|number| self.relays.get(number)).map_or(server.address(), |relay| relay.address)
    }

    /// The URL for clients.
    pub fn url(&self) -> String {
        let places: Vec<_> = self.sentinels.iter().map(|sentinel| sentinel.address().to_string()).collect();
        format!("redis+sentinel://{}/{SERVICE}", places.join(","))
    }

    /// All servers, beginning with the original master.
    pub fn servers(&self) -> &[RedisServer] {
        &self.servers
    }

    /// The sentinels.
    pub fn sentinels(&self) -> &[RedisServer] {
        &self.sentinels
    }

    /// The master, as the first sentinel that answers names it.
    pub fn master(&self) -> &RedisServer {
        let named = self.sentinels.iter().find_map(named_by).expect("a sentinel answers");
        self.servers.iter().find(|server| self.known_at(server) == named).expect("a server of this set")
    }

    /// The servers that are not the master.
    pub fn replicas(&self) -> impl Iterator<Item = &RedisServer> {
        let master = self.master().address();
        self.servers.iter().filter(move |server| server.address() != master)
    }

    /// Makes another server the master, as an administrator would, and waits until every sentinel knows it.
    /// The old master keeps acting as a master until the sentinels reconfigure it, about ten seconds later.
    pub fn fail_over(&self) {
        let old = self.known_at(self.master());
        wait_until("a sentinel begins the failover", || {
            self.sentinels[0].command(&["SENTINEL", "FAILOVER", SERVICE]) == Reply::Text("OK".to_owned())
        });
        self.await_other_master(old);
    }

    /// Prevents failovers, which a master's slow replies on a busy machine could cause.
    pub fn never_fail_over(&self) {
        for sentinel in &self.sentinels {
            assert_eq!(sentinel.text_reply(&["SENTINEL", "SET", SERVICE, "down-after-milliseconds", "3600000"]), "OK");
        }
    }

    /// Waits until every sentinel that answers names another master than `old`.
    pub fn await_other_master(&self, old: SocketAddr) {
        wait_until("every sentinel names the new master", || {
            self.sentinels.iter().filter_map(named_by).all(|named| named != old)
        });
    }

    /// Waits until a write reaches both replicas and the sentinels could agree on a failover.
    pub fn settle(&self) {
        wait_until("a write reaches both replicas", || {
            let written = self.master().try_commands(&[&["SET", "settled", "x", "PX", "1"], &["WAIT", "2", "1000"]]);
            written.is_ok_and(|replies| replies[1] == Reply::Number(2))
        });
        wait_until("the sentinels can agree on a failover", || {
            self.sentinels.iter().all(|sentinel| {
                let known = sentinel.text_reply(&["INFO", "sentinel"]);
                sentinel.text_reply(&["SENTINEL", "CKQUORUM", SERVICE]).starts_with("OK 3 usable")
                    && known.contains("status=ok")
                    && known.contains("slaves=2")
            })
        });
    }
}

struct Place {
    address: SocketAddr,
    id: String,
}

/// Like [`sentinel_naming`], but with another service name, so that the server's other sentinels do not count this one.
pub fn sentinel_beside(master: SocketAddr) -> (RedisServer, String) {
    naming("beside", master, "")
}

/// Starts a sentinel that always names `master`, for clients that must go through a relay. Returns it with the URL for
/// clients.
pub fn sentinel_naming(master: SocketAddr) -> (RedisServer, String) {
    sentinel_naming_with(master, "")
}

/// The same with additional lines in its configuration.
pub fn sentinel_naming_with(master: SocketAddr, lines: &str) -> (RedisServer, String) {
    naming(SERVICE, master, lines)
}

fn naming(service: &str, master: SocketAddr, lines: &str) -> (RedisServer, String) {
    let lines = format!(
        "{lines}sentinel monitor {service} {} {} 3\nsentinel down-after-milliseconds {service} 3600000\n",
        master.ip(),
        master.port()
    );
    let sentinel = started("redis-server", || RedisServer::start_sentinel(free_address(), &lines, None));
    let url = format!("redis+sentinel://{}/{service}", sentinel.address());
    (sentinel, url)
}

/// Returns a sentinel's configuration. It lists the replicas and the other sentinels, whose discovery would take ten
/// seconds.
fn configuration(known: [SocketAddr; 3], places: &[Place], id: &str, password: Option<&str>) -> String {
    let [master, replicas @ ..] = known;
    let mut lines = format!("sentinel myid {id}\nsentinel monitor {SERVICE} 127.0.0.1 {} 2\n", master.port());
    let mut say = |line: String| writeln!(lines, "{line}").expect("a string takes everything");
    say(format!("sentinel down-after-milliseconds {SERVICE} 500"));
    say(format!("sentinel failover-timeout {SERVICE} 4000"));
    say(format!("sentinel parallel-syncs {SERVICE} 2"));
    for replica in replicas {
        say(format!("sentinel known-replica {SERVICE} 127.0.0.1 {}", replica.port()));
    }
    for other in places.iter().filter(|other| other.id != id) {
        say(format!("sentinel known-sentinel {SERVICE} 127.0.0.1 {} {}", other.address.port(), other.id));
    }
    if let Some(password) = password {
        say(format!("requirepass {password}\nsentinel sentinel-pass {password}"));
    }
    lines
}

/// The master that one sentinel names; `None` if the sentinel does not answer.
fn named_by(sentinel: &RedisServer) -> Option<SocketAddr> {
    match sentinel.try_command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE]).ok()? {
        Reply::List(parts) => match &parts[..] {
            [Reply::Text(host), Reply::Text(port)] => format!("{host}:{port}").parse().ok(),
            _ => None,
        },
        _ => None,
    }
}
