//! Hosts on a virtual network that can be cut: packets vanish, and nobody receives a FIN or a RST.
//!
//! Each host has a network namespace with two interfaces. One leads to the switches of the network: there are two, with
//! a cable between them. A partition takes that cable away, and a host that vanishes loses its own. The other interface
//! leads to the test itself, which is not part of the network, and reaches every host at all times at the same address.
//!
//! # Design
//!
//! **The hosts know each other's hardware addresses from the start.** The kernel reports an unanswered ARP request to
//! the sender, but in a cut the sender must get no error.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr, TcpStream},
    os::unix::process::CommandExt,
    process::{Child, Command},
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use crate::{
    namespaces::{HERE, Namespaces, OtherNetwork, forwards, ip, sends},
    patience::given_up,
    port::free_address,
    survivors::{end_with_us, mark},
};

/// How many hosts a network has room for.
const HOSTS: u8 = 30;

/// The time limit for a connection within one machine. After it, the packets count as lost.
const ARRIVES: Duration = Duration::from_millis(700);

/// A network. It ends when it and its hosts are dropped.
#[derive(Clone, Debug)]
pub struct Lan(Arc<Switches>);

#[derive(Debug)]
struct Switches {
    /// The network's number among the networks of this process.
    number: u8,
    hosts: AtomicU8,
}

/// A host on a network. After its drop, its processes keep running but reach no other host.
#[derive(Debug)]
pub struct Host {
    address: Ipv4Addr,
    network: OtherNetwork,
    /// The switch's end of the host's cable.
    port: String,
    /// The test's end of its direct line to the host.
    line: String,
    lan: Lan,
}

/// A side of a network that can be split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The side on which every host starts.
    Near,
    /// The other side.
    Far,
}

impl Namespaces {
    /// Moves this thread, and everything that it starts from now on, into a private network and mount table. A user
    /// other than root needs a user namespace for that, which the kernel gives only to a process with a single thread.
    ///
    /// # Errors
    /// A message, if that is not possible. The thread may still have moved, into a network whose loopback interface is
    /// up.
    pub fn enter() -> Result<Self, String> {
        let entered = Self::enter_unchecked()?;
        // Checks that the kernel supports bridges and virtual cables.
        Lan::new(entered)?.host()?;
        Ok(entered)
    }
}

impl Lan {
    /// Creates a network without hosts.
    pub fn new(_within: Namespaces) -> Result<Self, String> {
        let number = numbers().pop_first().ok_or("there are more networks than numbers for them")?;
        let lan = Self(Arc::new(Switches { number, hosts: AtomicU8::new(1) }));
        let near = lan.switch(Side::Near);
        let far = lan.switch(Side::Far);
        let cable = lan.cable();
        let end = lan.far_end();
        for switch in [&near, &far] {
            // The switch remembers no addresses and sends every packet to all ports. So packets reach a host at once
            // after it has moved.
            ip(&["link", "add", switch, "up", "type", "bridge", "ageing_time", "0"], None)?;
        }
        ip(&["link", "add", &cable, "type", "veth", "peer", "name", &end], None)?;
        ip(&["link", "set", &cable, "master", &near, "up"], None)?;
        ip(&["link", "set", &end, "master", &far, "up"], None)?;
        forwards(&cable).and_then(|()| forwards(&end))?;
        Ok(lan)
    }

    /// Adds a host.
    pub fn host(&self) -> Result<Host, String> {
        let lan = self.0.number;
        let number = self.0.hosts.fetch_add(1, Relaxed);
        if number > HOSTS {
            return Err(format!("a network has room for {HOSTS} hosts"));
        }

        let address = address(lan, number);
        let network = OtherNetwork::new()?;
        let port = format!("p{lan}-{number}");
        let line = format!("m{lan}-{number}");
        let there = "/proc/self/fd/0";
        let hardware = hardware(lan, number);
        let veth = ["type", "veth", "peer", "name", "eth0", "address", &hardware, "netns", there];
        ip(&[&["link", "add", &port][..], &veth].concat(), Some(&network))?;
        ip(&["link", "add", &line, "type", "veth", "peer", "name", "line", "netns", there], Some(&network))?;

        let mut inside = vec![
            "link set lo up".to_owned(),
            "link set eth0 up".into(),
            format!("address add {address}/24 dev eth0"),
            "link set line up".into(),
            format!("route add {HERE}/32 dev line src {address}"),
        ];

        // Permanent entries avoid ARP. The kernel would report an unanswered request to the sender, but packets must
        // vanish silently.
        let others = (1..=HOSTS).filter(|other| *other != number);
        let known = |other| {
            format!(
                "neigh add {} lladdr {} dev eth0 nud permanent",
                self::address(lan, other),
                self::hardware(lan, other)
            )
        };

        inside.extend(others.map(known));
        network.configure(&inside)?;
        let host = Host { address, network, port, line, lan: self.clone() };
        ip(&["link", "set", &host.port, "master", &self.switch(Side::Near), "up"], None)?;
        ip(&["link", "set", &host.line, "up"], None)?;
        ip(&["route", "add", &format!("{address}/32"), "dev", &host.line, "src", &HERE.to_string()], None)?;
        forwards(&host.port).and_then(|()| sends(&host.line))?;
        host.network.sends(&["eth0", "line"])?;
        Ok(host)
    }

    /// Unplugs the cable between the two sides.
    pub fn split(&self) -> Result<(), String> {
        ip(&["link", "set", &self.cable(), "down"], None)
    }

    /// Plugs the cable between the two sides in again.
    pub fn heal(&self) -> Result<(), String> {
        let cable = self.cable();
        let end = self.far_end();
        ip(&["link", "set", &cable, "up"], None)?;
        forwards(&cable).and_then(|()| forwards(&end))
    }

    fn switch(&self, side: Side) -> String {
        format!("{}{}", if side == Side::Near { "n" } else { "f" }, self.0.number)
    }

    fn far_end(&self) -> String {
        format!("e{}", self.0.number)
    }

    fn cable(&self) -> String {
        format!("c{}", self.0.number)
    }
}

impl Drop for Switches {
    fn drop(&mut self) {
        for interface in ["c", "n", "f"] {
            let _ = ip(&["link", "delete", &format!("{interface}{}", self.number)], None); // fails if it was never created
        }
        numbers().insert(self.number);
    }
}

impl Host {
    /// The address at which the other hosts, and the process that made the network, reach this host.
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Runs `work` on this host. The sockets and processes that `work` creates belong to this host.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        self.network.inside(work)
    }

    /// Moves the host to this side.
    pub fn stand_on(&self, side: Side) -> Result<(), String> {
        ip(&["link", "set", &self.port, "master", &self.lan.switch(side)], None)?;
        forwards(&self.port)
    }

    /// Unplugs the host's cable from the switch.
    pub fn unplug(&self) -> Result<(), String> {
        ip(&["link", "set", &self.port, "down"], None)
    }

    /// Plugs the host's cable in again.
    pub fn plug_in(&self) -> Result<(), String> {
        ip(&["link", "set", &self.port, "up"], None)?;
        forwards(&self.port).and_then(|()| self.network.sends(&["eth0"]))
    }

    /// Whether this host reaches the address. A refused connection counts too, since an answer came back.
    pub fn reaches(&self, listener: SocketAddr) -> io::Result<bool> {
        self.inside(|| match TcpStream::connect_timeout(&listener, ARRIVES) {
            Ok(_) => true,
            Err(error) => error.kind() == io::ErrorKind::ConnectionRefused,
        })
    }
}

impl Drop for Host {
    /// Deletes the interfaces in the background, since the kernel is slow at that.
    fn drop(&mut self) {
        let port = std::mem::take(&mut self.port);
        let line = std::mem::take(&mut self.line);
        let lan = self.lan.clone();
        let delete = move || {
            for interface in [port, line] {
                let _ = ip(&["link", "delete", &interface], None); // it may be gone with its network
            }
            drop(lan); // another network can now get its number
        };
        let _ = thread::Builder::new().spawn(delete);
    }
}

/// Where a server runs: on this machine's loopback interface, or on a host of a network that can be cut.
#[derive(Clone, Debug, Default)]
pub struct Place(Option<Arc<Host>>);

impl Place {
    /// A place on this host.
    pub fn on(host: Arc<Host>) -> Self {
        Self(Some(host))
    }

    /// The host, or `None` for the loopback interface.
    pub fn host(&self) -> Option<&Host> {
        self.0.as_deref()
    }

    pub(crate) fn ip(&self) -> Ipv4Addr {
        self.host().map_or(Ipv4Addr::LOCALHOST, Host::address)
    }

    /// An address of this place with a free port.
    pub(crate) fn free_address(&self) -> SocketAddr {
        (self.ip(), free_address().port()).into()
    }

    /// Starts a program at this place. If this process is killed, the program gets `last_signal`.
    pub(crate) fn spawn(&self, command: &mut Command, last_signal: &str) -> io::Result<Child> {
        if given_up() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        // The server gets its own process group, so that Ctrl-C reaches only this process, which then ends its servers.
        let command = mark(command).process_group(0);
        let child = match self.host() {
            None => command.spawn(),
            Some(host) => host.inside(|| command.spawn())?,
        }?;
        end_with_us(child.id(), last_signal);
        Ok(child)
    }
}

fn address(lan: u8, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, lan, host)
}

/// Returns a locally administered MAC address for a host.
fn hardware(lan: u8, host: u8) -> String {
    format!("02:00:0a:4d:{lan:02x}:{host:02x}")
}

/// The network numbers that are free.
fn numbers() -> MutexGuard<'static, BTreeSet<u8>> {
    static FREE: LazyLock<Mutex<BTreeSet<u8>>> = LazyLock::new(|| Mutex::new((1..=250).collect()));
    FREE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// Runs `work` in new namespaces.
    fn apart(work: impl FnOnce(Namespaces) + Send) {
        thread::scope(|scope| {
            let apart = scope.spawn(|| work(Namespaces::enter().expect("namespaces")));
            apart.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        });
    }

    fn listener_on(host: &Host) -> (TcpListener, SocketAddr) {
        let listener = host.inside(|| TcpListener::bind((host.address(), 0))).expect("the host").expect("a port");
        let address = listener.local_addr().expect("an address");
        (listener, address)
    }

    #[test]
    #[ignore = "needs root, ip"]
    fn a_split_network_passes_nothing_between_its_sides_and_everything_within_them() {
        apart(|within| {
            let lan = Lan::new(within).expect("a network");
            let [a, b, c] = [lan.host(), lan.host(), lan.host()].map(|host| host.expect("a host"));
            let (_on_a, at_a) = listener_on(&a);
            let (_on_c, at_c) = listener_on(&c);
            c.stand_on(Side::Far).expect("it moves");
            assert!(b.reaches(at_a).expect("inside") && b.reaches(at_c).expect("inside"), "before");
            lan.split().expect("it splits");
            assert!(b.reaches(at_a).expect("inside"), "on one side");
            assert!(!b.reaches(at_c).expect("inside"), "on the other");
            TcpStream::connect_timeout(&at_c, ARRIVES).expect("the process that made the network reaches both");
            lan.heal().expect("it heals");
            assert!(b.reaches(at_c).expect("inside"), "afterwards");
        });
    }

    #[test]
    #[ignore = "needs root, ip"]
    fn an_unplugged_host_cannot_signal_the_end_of_a_connection() {
        use std::io::Read;
        apart(|within| {
            let lan = Lan::new(within).expect("a network");
            let [a, b] = [lan.host(), lan.host()].map(|host| host.expect("a host"));
            let (listener, address) = listener_on(&a);
            let client = b.inside(|| TcpStream::connect(address)).expect("inside").expect("a connection");
            let (mut connection, _) = listener.accept().expect("a connection");
            b.unplug().expect("it is unplugged");
            drop(client);
            connection.set_read_timeout(Some(Duration::from_millis(300))).expect("a limit");
            let heard = connection.read(&mut [0]).expect_err("no FIN arrives");
            assert!(matches!(heard.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut), "{heard}");
            b.plug_in().expect("it is plugged in");
            connection.set_read_timeout(Some(Duration::from_secs(20))).expect("a limit");
            assert_eq!(connection.read(&mut [0]).expect("the kernel repeats it"), 0);
        });
    }

    #[test]
    #[ignore = "needs root, ip"]
    fn the_network_is_invisible_outside_its_namespace() {
        let before = std::fs::read_to_string("/proc/self/net/dev").expect("the interfaces");
        apart(|within| {
            let lan = Lan::new(within).expect("a network");
            let _host = lan.host().expect("a host");
            let inside = std::fs::read_to_string("/proc/thread-self/net/dev").expect("the interfaces");
            assert!(inside.contains(&lan.cable()), "{inside}");
        });
        assert_eq!(names(&std::fs::read_to_string("/proc/self/net/dev").expect("the interfaces")), names(&before));
    }

    fn names(interfaces: &str) -> Vec<String> {
        interfaces.lines().filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned())).collect()
    }
}
