//! What the running servers of every set-up can do.

use std::{
    any::Any,
    fmt, io,
    net::{Ipv4Addr, SocketAddr},
    panic,
    pin::Pin,
    sync::atomic::{AtomicU16, Ordering::Relaxed},
    thread,
};

use tempfile::TempDir;

use super::{
    groups::{MysqlPair, PooledPostgres, PostgresPair},
    node::{Backup, Node},
};
use crate::{
    ClusterSet, EtcdCluster, MysqlServer, Network, PostgresServer, RedisServer, SentinelSet, StoreServer,
    ZooKeeperEnsemble, ZooKeeperServer, sentinel_beside,
};

type Starting = Pin<Box<dyn Future<Output = io::Result<Network>> + Send>>;

/// The running servers of a set-up. They end when they are dropped.
pub trait Servers: Any + fmt::Debug + Send + Sync {
    /// The addresses to which clients send their requests.
    fn addresses(&self) -> Vec<SocketAddr>;

    /// The store's URL for clients that reach the servers at these addresses.
    fn url_of(&self, addresses: &[SocketAddr]) -> String;

    /// The ends of their logs, by their names.
    fn logs(&self) -> Vec<(String, String)>;

    /// The store's URL.
    fn store_url(&self) -> String {
        self.url_of(&self.addresses())
    }

    /// Starts a relay in front of them.
    fn relay(&self) -> Starting {
        let addresses = self.addresses();
        Box::pin(async move { Network::before_all(&addresses).await })
    }

    /// Leads clients through such a relay. Blocks.
    fn through(&self, relay: &Network) -> Entrance {
        Entrance { url: self.url_of(&relay.addresses), _sentinel: None }
    }

    /// The servers that hold data. Sentinels and poolers hold none.
    fn data_nodes(&self) -> Vec<Node<'_>> {
        Vec::new()
    }

    /// Waits until servers that run again also serve clients together. Blocks.
    fn await_ready(&self) {}

    /// Kills all servers that hold data. Blocks.
    fn kill_all(&self) {
        self.data_nodes().into_iter().for_each(Node::kill);
    }

    /// Starts them again at the same time, since one may need the others, and waits until they are ready. Blocks.
    fn launch_all(&self) {
        thread::scope(|scope| {
            let launches: Vec<_> =
                self.data_nodes().into_iter().map(|node| scope.spawn(move || node.launch())).collect();
            for launch in launches {
                launch.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
            }
        });
        self.await_ready();
    }

    /// Copies the data of each server. Blocks.
    fn back_up_all(&self) -> io::Result<Vec<Backup>> {
        self.data_nodes().into_iter().map(Node::back_up).collect()
    }

    /// Restarts all servers with the data of these copies. Blocks.
    fn restore_all(&self, backups: &[Backup]) -> io::Result<()> {
        // All servers end before the first one starts again. Otherwise it would get its data back from the others.
        self.kill_all();
        self.data_nodes().into_iter().zip(backups).try_for_each(|(node, backup)| node.restore(backup))?;
        self.launch_all();
        Ok(())
    }
}

/// A store's URL through a relay. It works until this is dropped.
#[derive(Debug)]
pub struct Entrance {
    /// The URL.
    pub url: String,
    _sentinel: Option<RedisServer>,
}

fn hosts(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",")
}

fn named<const N: usize>(logs: [(&str, String); N]) -> Vec<(String, String)> {
    logs.map(|(name, log)| (name.to_owned(), log)).into()
}

fn numbered(kind: &str, logs: impl Iterator<Item = String>) -> Vec<(String, String)> {
    (1..).zip(logs).map(|(number, log)| (format!("{kind}-{number}"), log)).collect()
}

/// Implements [`Servers`] for a type: its URL with `{}` for the hosts, its addresses, data nodes and logs, and further
/// methods.
macro_rules! servers {
    ($type:ty, $url:literal, |$it:ident| $addresses:expr, $nodes:expr, $logs:expr $(, $method:item)*) => {
        impl Servers for $type {
            fn addresses(&self) -> Vec<SocketAddr> {
                let $it = self;
                $addresses.into_iter().collect()
            }

            fn data_nodes(&self) -> Vec<Node<'_>> {
                let $it = self;
                $nodes.into_iter().collect()
            }

            fn url_of(&self, addresses: &[SocketAddr]) -> String {
                format!($url, hosts(addresses))
            }

            fn logs(&self) -> Vec<(String, String)> {
                let $it = self;
                $logs
            }

            $($method)*
        }
    };
}

servers!(RedisServer, "redis://{}", |it| [it.address()], [Node::Redis(it)], named([("redis", it.log())]));
servers!(MysqlServer, "mysql://root@{}/test", |it| [it.address()], [Node::Mysql(it)], named([("mysql", it.log())]));
servers!(
    ZooKeeperServer,
    "zookeeper://{}",
    |it| [it.address()],
    [Node::ZooKeeper(it)],
    named([("zookeeper", it.log())])
);
servers!(
    PostgresServer,
    "postgres://postgres@{}/postgres",
    |it| [it.address()],
    [Node::Postgres(it)],
    named([("postgres", it.log())])
);
servers!(
    EtcdCluster,
    "etcd://{}",
    |it| (0..it.size()).map(|member| it.address(member)),
    (0..it.size()).map(|member| Node::Etcd(it, member)),
    named([("etcd", it.log())]),
    fn await_ready(&self) {
        (0..self.size()).for_each(|member| self.wait_for(member));
    }
);
servers!(
    ZooKeeperEnsemble,
    "zookeeper://{}",
    |it| it.servers().iter().map(ZooKeeperServer::address),
    it.servers().iter().map(Node::ZooKeeper),
    numbered("zookeeper", it.servers().iter().map(ZooKeeperServer::log))
);
servers!(
    PooledPostgres,
    "postgres://postgres@{}/postgres",
    |it| [it.pooler.address()],
    [Node::Postgres(&it.server)],
    named([("pgbouncer", it.pooler.log()), ("postgres", it.server.log())])
);
servers!(
    PostgresPair,
    "postgres://postgres@{}/postgres",
    |it| [it.primary.address(), it.standby.address()],
    [&it.primary, &it.standby].map(Node::Postgres),
    named([("primary", it.primary.log()), ("standby", it.standby.log())])
);
servers!(
    MysqlPair,
    "mysql://root@{}/test",
    |it| [it.primary.address(), it.replica.address()],
    [&it.primary, &it.replica].map(Node::Mysql),
    named([("primary", it.primary.log()), ("replica", it.replica.log())])
);

// Redlock. The timeout is long, since the machine may be busy. The restart guard is off, since the servers keep their
// data when they are killed.
servers!(
    Vec<RedisServer>,
    "redlock://{}?node_timeout=2s&restart_guard=0",
    |it| it.iter().map(RedisServer::address),
    it.iter().map(Node::Redis),
    numbered("redis", it.iter().map(RedisServer::log))
);

servers!(
    ClusterSet,
    "redis+cluster://{}",
    |it| it.nodes().iter().map(RedisServer::address),
    it.nodes().iter().map(Node::Redis),
    numbered("redis", it.nodes().iter().map(RedisServer::log)),
    /// A restarted node reports the cluster as down until it has heard from a majority.
    fn await_ready(&self) {
        self.settle();
    },
    /// The relay listens on the nodes' ports, at a host address of its own. The nodes announce only their ports, so
    /// clients keep using that address.
    fn relay(&self) -> Starting {
        static RELAYS: AtomicU16 = AtomicU16::new(0);
        let [high, low] = RELAYS.fetch_add(1, Relaxed).to_be_bytes();
        let addresses = self.addresses();
        Box::pin(async move { Network::before_all_at(Ipv4Addr::new(127, 77, high, low).into(), &addresses).await })
    }
);

servers!(
    SentinelSet,
    "redis://{}",
    |it| [it.master().address()],
    it.servers().iter().map(Node::Redis),
    [("redis", it.servers()), ("sentinel", it.sentinels())]
        .map(|(kind, servers)| numbered(kind, servers.iter().map(RedisServer::log)))
        .concat(),
    fn store_url(&self) -> String {
        self.url()
    },
    /// The first master starts first, so that the sentinels find no replica to promote while it is down.
    fn launch_all(&self) {
        self.servers().iter().for_each(RedisServer::launch);
    },
    /// An extra sentinel names the relay as the master.
    fn through(&self, relay: &Network) -> Entrance {
        let (sentinel, url) = sentinel_beside(relay.address);
        Entrance { url, _sentinel: Some(sentinel) }
    }
);

impl<S: StoreServer + 'static> Servers for S {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.address()]
    }

    fn data_nodes(&self) -> Vec<Node<'_>> {
        vec![Node::Described(self)]
    }

    fn url_of(&self, addresses: &[SocketAddr]) -> String {
        self.url_at(addresses[0])
    }

    fn logs(&self) -> Vec<(String, String)> {
        named([("server", self.log())])
    }
}

/// A directory has no server.
impl Servers for TempDir {
    fn addresses(&self) -> Vec<SocketAddr> {
        Vec::new()
    }

    fn url_of(&self, _: &[SocketAddr]) -> String {
        format!("file:{}", self.path().display())
    }

    fn logs(&self) -> Vec<(String, String)> {
        Vec::new()
    }
}
