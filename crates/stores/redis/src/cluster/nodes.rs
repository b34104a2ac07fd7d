//! The nodes of a cluster, and the map of which master has which slot. One task at a time fetches the map for all tasks
//! that need it, and a new map replaces the whole old one.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use fencepost_core::{
    backoff::jitter,
    clock::{Clock, Moment},
    error::{Applied, ErrorKind},
    future::boxed,
    mutex::Mutex,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use redis::{RedisError, pipe};
use tokio::sync::Notify;

use super::{
    redirection::failure_of,
    slots::{self, Range, SLOTS},
};
use crate::{
    config::RedisConfig,
    connection::{Connection, Subscriber, route::Fixed},
    failure::{self, Failure},
};

/// The client does not ask for the map more often than this, however many commands found it outdated.
const MAP_PAUSE: Duration = Duration::from_millis(50);
/// The client asks so many nodes for the map at once. The first answer counts.
const ASKED_AT_ONCE: usize = 3;
/// If a master has not confirmed a subscription within this time, the client also asks the next one.
const HEAD_START: Duration = Duration::from_millis(250);

/// What one client knows of a cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// The nodes that the user named.
    seeds: Vec<(String, u16)>,
    /// Login and limits for every node.
    pub(crate) node: RedisConfig,
    pub(super) clock: Arc<dyn Clock>,
    state: Mutex<State>,
    /// When the client asked for the map last, and the outcome. The task that asks holds the lock.
    asked: tokio::sync::Mutex<Option<(Moment, Result<(), Failure>)>>,
    /// Notifies the listener that a master was replaced, also if the listener is still connecting.
    replaced: Notify,
}

#[derive(Debug, Default)]
struct State {
    map: Map,
    /// The connections, by the address of their node.
    connections: HashMap<String, Arc<Connection>>,
    /// The nodes that the user named and those of the map. One of them will know the next map.
    known: BTreeSet<(String, u16)>,
    closed: bool,
}

#[derive(Debug, Default)]
struct Map {
    /// The master of each slot, as an index into `masters`. Empty before the map is known.
    owners: Vec<Option<u16>>,
    masters: Vec<Arc<Connection>>,
}

impl Map {
    fn has_master(&self, node: &Arc<Connection>) -> bool {
        self.masters.iter().any(|master| Arc::ptr_eq(master, node))
    }

    fn master_of(&self, slot: u16) -> Option<Arc<Connection>> {
        let place = (*self.owners.get(usize::from(slot))?)?;
        self.masters.get(usize::from(place)).cloned()
    }
}

impl Cluster {
    /// Connects to one of the nodes and asks for the map.
    pub(crate) async fn open(nodes: &[RedisConfig], clock: Arc<dyn Clock>) -> Result<Self, Failure> {
        let seeds: Vec<_> = nodes.iter().map(|node| (node.host.clone(), node.port)).collect();
        let Some(node) = nodes.first().cloned() else {
            return Err(Failure::new(ErrorKind::InvalidInput, Applied::No, "no node of the cluster is named"));
        };
        let state = State { known: seeds.iter().cloned().collect(), ..State::default() };
        let cluster = Self {
            seeds,
            node,
            clock,
            state: Mutex::new(state),
            asked: tokio::sync::Mutex::default(),
            replaced: Notify::new(),
        };
        cluster.update_map(None).await?;
        Ok(cluster)
    }

    /// How many slots have no master.
    pub(crate) fn slots_without_master(&self) -> usize {
        self.state.lock().map.owners.iter().filter(|owner| owner.is_none()).count()
    }

    /// Every master that has slots.
    pub(crate) async fn masters(&self) -> Result<Vec<Arc<Connection>>, Failure> {
        if self.state.lock().map.masters.is_empty() {
            self.update_map(None).await?;
        }
        Ok(self.state.lock().map.masters.clone())
    }

    /// Subscribes to a channel at any master. Each of them forwards the messages of all others.
    pub(crate) async fn open_pubsub(&self, channel: &str) -> Result<Subscriber, Failure> {
        let masters = self.masters().await?;
        let turn = (jitter() * masters.len() as f64) as usize;
        let mut untried = masters.iter().cycle().skip(turn).take(masters.len());
        let mut opening = FuturesUnordered::new();
        let mut last = None;
        loop {
            opening.extend(untried.next().map(|master| master.open_pubsub(channel)));
            match tokio::time::timeout(HEAD_START, opening.next()).await {
                Ok(Some(Ok(subscriber))) => return Ok(subscriber),
                Ok(Some(Err(failure))) if failure::forbids(&failure) => return Err(failure),
                Ok(Some(Err(failure))) => last = Some(failure),
                Ok(None) => break,
                Err(_) => {}
            }
        }

        // The masters may have been replaced since the client got the map.
        self.update_map(None).await?;
        Err(last.unwrap_or_else(Failure::closed))
    }

    /// Completes when a master was replaced: its successor may lack some of the data. Cancel safe.
    pub(crate) async fn until_master_replaced(&self) {
        self.replaced.notified().await;
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        self.node.connect_timeout
    }

    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.map = Map::default();
        state.connections.drain().for_each(|(_, connection)| connection.close());
    }

    /// The master of a slot, as far as the client knows.
    pub(super) async fn master_of(&self, slot: u16) -> Result<Arc<Connection>, Failure> {
        if let Some(master) = self.known_master_of(slot)? {
            return Ok(master);
        }
        self.update_map(None).await?;
        self.known_master_of(slot)?
            .ok_or_else(|| Failure::unavailable(format!("no node of the cluster serves the slot {slot}")))
    }

    /// The address of the master of a slot, as far as the client knows it without asking.
    pub(crate) fn address_of(&self, slot: u16) -> Option<String> {
        Some(self.known_master_of(slot).ok()??.destination())
    }

    /// `None` if the map has no master for the slot.
    pub(super) fn known_master_of(&self, slot: u16) -> Result<Option<Arc<Connection>>, Failure> {
        let state = self.state.lock();
        if state.closed { Err(Failure::closed()) } else { Ok(state.map.master_of(slot)) }
    }

    /// Asks for the map, `first` before the others. Callers that come during a request wait for its answer.
    pub(crate) async fn update_map(&self, first: Option<&Arc<Connection>>) -> Result<(), Failure> {
        let came = self.clock.now();
        let mut last = self.asked.lock().await;
        let is_new_master = first.is_some_and(|first| !self.state.lock().map.has_master(first));
        // Callers share a failure too. Otherwise they would wait for one time limit after another.
        if let Some((at, outcome)) = &*last
            && (*at > came || came.since(*at) < MAP_PAUSE && !is_new_master)
        {
            return outcome.clone();
        }
        let asked = tokio::time::timeout(self.node.connect_timeout, boxed(self.ask_for_maps(first))).await;
        let silent = || Failure::unavailable("no node of the cluster answered in time");
        let outcome = asked.unwrap_or_else(|_| Err(silent())).and_then(|ranges| self.adopt(ranges));
        *last = Some((self.clock.now(), outcome.clone()));
        outcome
    }

    async fn ask_for_maps(&self, first: Option<&Arc<Connection>>) -> Result<Vec<Range>, Failure> {
        if let Some(first) = first
            && let Ok(ranges) = self.ask_for_map(first).await
        {
            return Ok(ranges);
        }

        let mut nodes = {
            let state = self.state.lock();
            if state.closed {
                return Err(Failure::closed());
            }
            state.known.iter().cloned().collect::<Vec<_>>()
        };

        // The first ones may be down, so the client begins with another one each time.
        let turn = (jitter() * nodes.len() as f64) as usize;
        nodes.rotate_left(turn);

        let nodes = nodes
            .into_iter()
            .map(|(host, port)| self.connection_to(&self.node.at(&host, port)))
            .collect::<Result<Vec<_>, _>>()?;
        let mut asked = FuturesUnordered::new();
        let mut nodes = nodes.iter();
        let mut failures = Vec::new();
        asked.extend(nodes.by_ref().take(ASKED_AT_ONCE).map(|node| self.ask_for_map(node)));

        while let Some(answer) = asked.next().await {
            match answer {
                Ok(ranges) => return Ok(ranges),
                Err(failure) => failures.push(failure),
            }
            asked.extend(nodes.next().map(|node| self.ask_for_map(node)));
        }

        let lasting = failures.iter().find(|failure| failure.kind != ErrorKind::Unavailable);
        let reasons: BTreeSet<_> = failures.iter().map(Failure::message).collect();
        let message = format!(
            "no node of the cluster tells which node serves which slot: {}",
            Vec::from_iter(reasons).join("; ")
        );
        Err(match lasting {
            Some(lasting) => Failure::new(lasting.kind, Applied::No, message).advise_as(lasting),
            None => Failure::unavailable(message),
        })
    }

    async fn ask_for_map(&self, node: &Arc<Connection>) -> Result<Vec<Range>, Failure> {
        let answer = node.read(pipe().cmd("CLUSTER").arg("SLOTS")).await?.pop();
        let address = node.destination();
        match answer.ok_or_else(failure::unexpected_answer)?.extract_error() {
            Ok(map) => match slots::read(map, &self.node_at(&address)?.host)? {
                // The node has left the cluster, or has not joined it yet. With its map, the client would forget all
                // other nodes.
                ranges if ranges.is_empty() => Err(Failure::unavailable(format!("{address} knows no slots"))),
                ranges => Ok(ranges),
            },
            Err(error) if is_no_node(&error) => {
                let message = format!("{address} is not a node of a Redis Cluster");
                Err(Failure::misconfigured(message)
                    .advise("write redis: for a single server, or redis+sentinel: for one behind sentinels"))
            }
            Err(error) => Err(failure_of(error.into())),
        }
    }

    fn adopt(&self, ranges: Vec<Range>) -> Result<(), Failure> {
        let mut map = Map { owners: vec![None; SLOTS], masters: Vec::new() };
        let mut places: HashMap<&(String, u16), u16> = HashMap::new();
        for range in &ranges {
            let place = match places.get(&range.nodes[0]) {
                Some(place) => *place,
                None => {
                    let (host, port) = &range.nodes[0];
                    map.masters.push(self.connection_to(&self.node.at(host, *port))?);
                    // A cluster has far fewer masters than slots.
                    let place = (map.masters.len() - 1) as u16;
                    places.insert(&range.nodes[0], place);
                    place
                }
            };
            map.owners[usize::from(range.first)..=usize::from(range.last)].fill(Some(place));
        }

        let known: BTreeSet<_> = ranges.into_iter().flat_map(|range| range.nodes).chain(self.seeds.clone()).collect();
        let addresses: HashSet<_> = known.iter().map(|(host, port)| self.node.at(host, *port).address()).collect();
        let mut state = self.state.lock();
        if !state.closed {
            // When slots merely move, all masters stay.
            let gone = |old| !map.has_master(old);
            if state.map.masters.iter().any(gone) {
                self.replaced.notify_one();
            }
            state.map = map;
            state.known = known;
            // Nodes come and go under new addresses.
            state.connections.retain(|address, _| addresses.contains(address));
        }
        Ok(())
    }

    /// Login and limits for the node at `HOST:PORT`.
    pub(super) fn node_at(&self, address: &str) -> Result<RedisConfig, Failure> {
        let (host, port) = address.rsplit_once(':').ok_or_else(failure::unexpected_answer)?;
        let port = port.parse().map_err(|_| failure::unexpected_answer())?;
        Ok(self.node.at(host.trim_start_matches('[').trim_end_matches(']'), port))
    }

    /// The connection to the address in a redirection by `from`. Without a host, it is another port of the same host.
    pub(super) fn redirected_to(&self, address: &str, from: &Connection) -> Result<Arc<Connection>, Failure> {
        let mut node = self.node_at(address)?;
        if node.host.is_empty() {
            node.host = self.node_at(&from.destination())?.host;
        }
        self.connection_to(&node)
    }

    fn connection_to(&self, node: &RedisConfig) -> Result<Arc<Connection>, Failure> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(Failure::closed());
        }
        if let Some(connection) = state.connections.get(&node.address()) {
            return Ok(connection.clone());
        }
        let route = Fixed::new(node).map_err(|error| Failure::unavailable(error.to_string()))?;
        let connection = Arc::new(Connection::new(route, node, self.clock.clone()));
        state.connections.insert(node.address(), connection.clone());
        Ok(connection)
    }
}

/// Whether the answer comes from a single server or a sentinel.
fn is_no_node(error: &RedisError) -> bool {
    let text = error.to_string();
    text.contains("cluster support disabled") || text.contains("unknown command")
}
