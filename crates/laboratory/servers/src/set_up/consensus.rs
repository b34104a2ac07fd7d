//! The servers that elect their own leader: etcd and ZooKeeper.

use std::{net::SocketAddr, time::Duration};

use tokio::runtime::Handle;

use super::servers::Servers;
use crate::{EtcdCluster, ZooKeeperEnsemble, ZooKeeperServer, happens_within};

/// Servers that elect a leader. A member's number is its place in [`Servers::data_nodes`].
///
/// All methods block. The relays between the members need a Tokio runtime that another thread drives.
pub trait Consensus: Servers {
    /// Whether a member reports itself as the leader.
    fn leads(&self, member: usize) -> bool;

    /// Waits for a leader, and returns its number.
    fn await_leader(&self) -> usize;

    /// An address at which a member listens to the others.
    fn peer_address(&self, member: usize) -> SocketAddr;

    /// Cuts a member off from the others, not from its clients.
    fn cut_off(&self, member: usize);

    /// Reconnects a member.
    fn reunite(&self, member: usize);

    /// Waits until all members serve clients.
    ///
    /// # Errors
    /// A message, if they do not.
    fn await_service(&self) -> Result<(), String>;

    /// Whether a member other than `old` leads within `limit`. `old` may still consider itself the leader.
    fn elects_other_than(&self, old: usize, limit: Duration) -> bool {
        let members = self.addresses().len();
        happens_within(limit, || (0..members).any(|member| member != old && self.leads(member)))
    }

    /// Brings back all members that are killed, frozen or cut off.
    ///
    /// # Errors
    /// As [`await_service`](Self::await_service).
    fn rejoin(&self) -> Result<(), String> {
        for (member, node) in self.data_nodes().into_iter().enumerate() {
            self.reunite(member);
            if node.pid().is_some() { node.thaw() } else { node.launch() }
        }
        self.await_service()
    }
}

impl Consensus for EtcdCluster {
    fn leads(&self, member: usize) -> bool {
        self.leads(member)
    }

    fn await_leader(&self) -> usize {
        self.wait_for_leader()
    }

    fn peer_address(&self, member: usize) -> SocketAddr {
        self.peer_address(member)
    }

    fn cut_off(&self, member: usize) {
        self.cut_off(member);
    }

    fn reunite(&self, member: usize) {
        self.reunite(member);
    }

    fn await_service(&self) -> Result<(), String> {
        self.await_ready();
        Ok(())
    }
}

impl Consensus for ZooKeeperEnsemble {
    fn leads(&self, member: usize) -> bool {
        self.servers()[member].mode().as_deref() == Some("leader")
    }

    fn await_leader(&self) -> usize {
        Handle::current().block_on(self.leader())
    }

    fn peer_address(&self, member: usize) -> SocketAddr {
        self.election_address(member)
    }

    fn cut_off(&self, member: usize) {
        self.cut_off(member);
    }

    fn reunite(&self, member: usize) {
        self.reunite(member);
    }

    fn await_service(&self) -> Result<(), String> {
        let serves = || Handle::current().block_on(self.serves_within(Duration::from_secs(60)));
        // After quick elections, all servers can report their roles although none answers a client.
        if serves() && !self.servers().iter().any(ZooKeeperServer::commits) {
            self.data_nodes()[self.await_leader()].restart();
        }
        serves().then_some(()).ok_or_else(|| "the servers do not find each other again".to_owned())
    }
}
