//! The network between the members of a cluster. It can fail between each pair of them.
//!
//! A member has one address for all others, so the relay in front of it does not know which member connects. The relay
//! asks the kernel for the process of each connection. That reads all connections, and members that are cut off connect
//! again and again. So the relay gathers new connections, and asks once for all of them.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot, watch},
    task::{JoinSet, spawn_blocking},
    time::sleep,
};

use crate::network::{Condition, Traffic, relay};

/// How long the relay gathers new connections before it asks the kernel for their processes.
const GATHERED_FOR: Duration = Duration::from_millis(25);

/// A relay in front of each member. They end when dropped.
#[derive(Debug)]
pub(super) struct Relays {
    /// The address at which the other members reach each member.
    pub(super) addresses: Vec<SocketAddr>,
    between: Arc<Between>,
    _at_work: JoinSet<()>,
}

#[derive(Debug)]
struct Between {
    /// Indexed by the member that connects, then by the member that it connects to.
    links: Vec<Vec<Link>>,
    /// Each member's process; 0 while it does not run.
    processes: Vec<AtomicU32>,
}

/// The network path from one member to another.
#[derive(Debug)]
struct Link {
    condition: watch::Sender<Condition>,
    /// Changes whenever the open connections are to break.
    breaks: watch::Sender<()>,
}

impl Relays {
    /// Starts a relay for each of these peer addresses.
    pub(super) async fn to(members: &[SocketAddr]) -> std::io::Result<Self> {
        let fair = || Link { condition: watch::Sender::new(Condition::Fair), breaks: watch::Sender::new(()) };
        let between = Arc::new(Between {
            links: members.iter().map(|_| members.iter().map(|_| fair()).collect()).collect(),
            processes: members.iter().map(|_| AtomicU32::new(0)).collect(),
        });
        let mut addresses = Vec::new();
        let mut at_work = JoinSet::new();
        let (lookups, asked) = mpsc::unbounded_channel();
        at_work.spawn(tell_who(asked, between.clone()));
        for (to, member) in members.iter().enumerate() {
            let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
            addresses.push(listener.local_addr()?);
            at_work.spawn(accept(listener, to, *member, between.clone(), lookups.clone()));
        }
        Ok(Self { addresses, between, _at_work: at_work })
    }

    /// Records the process id of a member.
    pub(super) fn runs_as(&self, member: usize, process: u32) {
        self.between.processes[member].store(process, Relaxed);
    }

    /// Sets the condition of all links of a member. Breaks the connections that may have lost data.
    pub(super) fn set(&self, member: usize, condition: Condition) {
        for (from, links) in self.between.links.iter().enumerate() {
            for (_, link) in links.iter().enumerate().filter(|(to, _)| (from == member) != (*to == member)) {
                if link.condition.send_replace(condition) != Condition::Fair {
                    link.breaks.send_replace(());
                }
            }
        }
    }
}

/// A request to find the member that has connected from this port. There is none if its process has ended.
struct Lookup {
    port: u16,
    answer: oneshot::Sender<usize>,
}

async fn accept(
    listener: TcpListener,
    to: usize,
    member: SocketAddr,
    between: Arc<Between>,
    lookups: mpsc::UnboundedSender<Lookup>,
) {
    while let Ok((connection, from)) = listener.accept().await {
        let (answer, who) = oneshot::channel();
        if lookups.send(Lookup { port: from.port(), answer }).is_err() {
            return;
        }

        let between = between.clone();
        tokio::spawn(async move {
            let Ok(who) = who.await else { return };
            let link = &between.links[who][to];
            let mut breaks = link.breaks.subscribe();
            let uncounted = Traffic::default();
            tokio::select! {
                () = relay(connection, member, link.condition.subscribe(), &uncounted) => {}
                _ = breaks.changed() => {}
            }
        });
    }
}

async fn tell_who(mut asked: mpsc::UnboundedReceiver<Lookup>, between: Arc<Between>) {
    let mut lookups = Vec::new();
    while let Some(first) = asked.recv().await {
        lookups.push(first);
        sleep(GATHERED_FOR).await;
        while let Ok(lookup) = asked.try_recv() {
            lookups.push(lookup);
        }
        let ports = lookups.iter().map(|lookup| lookup.port).collect();
        let between = between.clone();
        let who = spawn_blocking(move || between.members_of(ports)).await.unwrap_or_default();
        for Lookup { port, answer } in lookups.drain(..) {
            if let Some(member) = who.get(&port) {
                let _ = answer.send(*member); // the caller may have gone
            }
        }
    }
}

impl Between {
    /// Finds the member whose process has the connection from each of these ports.
    fn members_of(&self, ports: Vec<u16>) -> HashMap<u16, usize> {
        // Reads this thread's table, since the main thread can be in another network namespace.
        let connections = std::fs::read_to_string("/proc/thread-self/net/tcp").unwrap_or_default();
        let sockets = connections.lines().filter_map(|line| {
            let mut fields = line.split_whitespace();
            let port = u16::from_str_radix(fields.nth(1)?.rsplit(':').next()?, 16).ok()?;
            ports.contains(&port).then(|| Some((format!("socket:[{}]", fields.nth(7)?), port))).flatten()
        });
        let sockets: HashMap<String, u16> = sockets.collect();
        let mut found = HashMap::new();
        for (member, process) in self.processes.iter().enumerate() {
            let open = std::fs::read_dir(format!("/proc/{}/fd", process.load(Relaxed))).into_iter().flatten();
            let open = open.filter_map(|fd| std::fs::read_link(fd.ok()?.path()).ok());
            found.extend(open.filter_map(|open| Some((*sockets.get(open.to_str()?)?, member))));
        }
        found
    }
}
