use std::{collections::HashMap, net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::{
    lan::Place,
    network::{Condition, Network},
    patience::pauses,
    process::Process,
    zookeeper::ZooKeeperServer,
};

/// Ticks that a follower may be silent before it counts as lost, and a leader before its followers give up.
const SYNC_LIMIT: u32 = 20;
/// The ticks that a new leader and its followers have to agree. After that they start a new election.
/// They need that if they have elected a server that is cut off from them.
const INIT_LIMIT: u32 = 50;

/// An ensemble whose servers can be cut off from each other.
#[derive(Debug)]
pub struct ZooKeeperEnsemble {
    servers: Vec<ZooKeeperServer>,
    /// The election address of each server.
    elections: Vec<SocketAddr>,
    /// The relays from the first server of a pair to the second one's quorum port and election port.
    relays: HashMap<(usize, usize), [Network; 2]>,
    /// The tasks of [`forward_only_ids`], which end with the ensemble.
    _forwarders: JoinSet<()>,
}

impl ZooKeeperEnsemble {
    /// Starts an ensemble of this size, and waits until it has a leader and all servers serve clients.
    pub async fn start(size: usize) -> Self {
        Self::start_in(&vec![Place::default(); size]).await
    }

    /// The same on hosts of a network that can be cut; no relay is between them.
    pub async fn start_in(places: &[Place]) -> Self {
        for _ in 0..5 {
            let ensemble = Self::spawn(places).await;
            if ensemble.serves_within(Duration::from_secs(30)).await {
                return ensemble;
            }
        }
        panic!("the servers of ZooKeeper do not agree")
    }

    async fn spawn(places: &[Place]) -> Self {
        let quorum: Vec<_> = places.iter().map(Place::free_address).collect();
        let election: Vec<_> = places.iter().map(Place::free_address).collect();
        let mut relays = HashMap::new();
        let mut forwarders = JoinSet::new();
        let mut servers = Vec::new();

        for (me, place) in places.iter().enumerate() {
            let mut lines = vec![format!("initLimit={INIT_LIMIT}"), format!("syncLimit={SYNC_LIMIT}")];
            for other in 0..places.len() {
                let [mut leadership, mut vote] = [quorum[other], election[other]];
                if other != me && place.host().is_none() {
                    if me < other {
                        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a free port");
                        vote = listener.local_addr().expect("an address");
                        forwarders.spawn(forward_only_ids(listener, election[other]));
                    }
                    let to = async |place| Network::before(place).await.expect("a free port");
                    let pair = [to(leadership).await, to(vote).await];
                    [leadership, vote] = [pair[0].address, pair[1].address];
                    relays.insert((me, other), pair);
                }
                lines.push(format!("server.{other}={leadership}:{}", vote.port()));
            }

            let server = ZooKeeperServer::prepared(Process::at(place), &lines);
            std::fs::write(server.directory().join("myid"), me.to_string()).expect("a file");
            server.spawn();
            servers.push(server);
        }

        Self { servers, elections: election, relays, _forwarders: forwarders }
    }

    /// The servers, running or not.
    pub fn servers(&self) -> &[ZooKeeperServer] {
        &self.servers
    }

    /// Where a server listens to the others' votes.
    pub fn election_address(&self, server: usize) -> SocketAddr {
        self.elections[server]
    }

    /// The URL that names them all.
    pub fn url(&self) -> String {
        let addresses: Vec<_> = self.servers.iter().map(|server| server.address().to_string()).collect();
        format!("zookeeper://{}", addresses.join(","))
    }

    /// Waits for a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        for pause in pauses(Duration::from_secs(60)) {
            let leads = |server: &ZooKeeperServer| server.mode().as_deref() == Some("leader");
            if let Some(leader) = self.servers.iter().position(|server| server.pid().is_some() && leads(server)) {
                return leader;
            }
            tokio::time::sleep(pause).await;
        }
        panic!("no server of ZooKeeper leads")
    }

    /// Returns the index of a follower.
    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        (0..self.servers.len()).find(|number| *number != leader).expect("an ensemble of several")
    }

    /// Cuts a server off from the others, not from its clients: nothing arrives, and connections stay open.
    pub fn cut_off(&self, server: usize) {
        self.relays_of(server).for_each(|relay| relay.set(Condition::Silence));
    }

    /// Reconnects a server. Breaks the connections that lost data, as a real network does after a while.
    pub fn reunite(&self, server: usize) {
        for relay in self.relays_of(server) {
            relay.set(Condition::Fair);
            relay.break_connections();
        }
    }

    fn relays_of(&self, server: usize) -> impl Iterator<Item = &Network> {
        let its_own = self.relays.iter().filter(move |((from, to), _)| *from == server || *to == server);
        its_own.flat_map(|(_, pair)| pair)
    }

    /// Whether all servers serve clients within this time.
    pub async fn serves_within(&self, limit: Duration) -> bool {
        for pause in pauses(limit) {
            if self.servers.iter().all(|server| server.mode().is_some()) {
                return true;
            }
            // This sleep must not block, since the relays run on the same runtime.
            tokio::time::sleep(pause).await;
        }
        false
    }
}

/// Forwards the election connections of a server to one with a higher id, without the sender's address.
///
/// The server with the higher id closes such a connection and connects back, to the address in the first message. That
/// would bypass the relays: a leader that is cut off would still get votes, and win every election. If the message has
/// only an id, the server connects to the address in its own configuration, which is a relay. See `handleConnection` in
/// <https://github.com/apache/zookeeper/blob/master/zookeeper-server/src/main/java/org/apache/zookeeper/server/quorum/QuorumCnxManager.java>.
async fn forward_only_ids(listener: TcpListener, election: SocketAddr) {
    while let Ok((mut sender, _)) = listener.accept().await {
        tokio::spawn(async move {
            let _protocol_version = sender.read_i64().await?;
            let id = sender.read_i64().await?;
            // If the receiver does not run yet, the sender repeats its request.
            TcpStream::connect(election).await?.write_i64(id).await
        });
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;

    use super::*;

    /// The sockets that are connected to this port, named as in `/proc/PID/fd`.
    fn sockets_connected_to(port: u16) -> Vec<String> {
        const ESTABLISHED: &str = "01";
        let tables = ["tcp", "tcp6"].map(|table| fs::read_to_string(format!("/proc/net/{table}")).unwrap_or_default());
        let rows = tables.iter().flat_map(|table| table.lines()).map(|row| row.split_whitespace().collect::<Vec<_>>());
        let connected = rows.filter(|row| row[2].ends_with(&format!(":{port:04X}")) && row[3] == ESTABLISHED);
        connected.map(|row| format!("socket:[{}]", row[9])).collect()
    }

    #[tokio::test]
    #[ignore = "needs ZooKeeper"]
    async fn votes_pass_through_the_relays_after_a_restart() {
        let ensemble = ZooKeeperEnsemble::start(3).await;
        // The server with the lowest id can only rejoin by asking the others to connect back.
        ensemble.servers[0].kill();
        ensemble.servers[0].spawn();
        assert!(ensemble.serves_within(Duration::from_secs(120)).await);
        let voters = sockets_connected_to(ensemble.election_address(0).port());
        assert!(!voters.is_empty());
        for server in ensemble.servers() {
            let files = fs::read_dir(format!("/proc/{}/fd", server.pid().expect("it runs"))).expect("its files");
            let mut files = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
            assert_eq!(files.find(|file| voters.iter().any(|voter| file.as_os_str() == voter.as_str())), None);
        }
    }
}
