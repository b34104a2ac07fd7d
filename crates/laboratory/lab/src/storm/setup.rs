//! The set-ups of storms: servers, URLs, the faults that they can have, and what the store promises then.

use std::sync::LazyLock;

use fencepost_servers::{
    STORES,
    set_up::{self, SetUp},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{
    deployment::ServerFault::{self, *},
    topology::Topology::{self, *},
};

/// Servers, and the way in which clients use them.
#[derive(Debug)]
pub struct Setup {
    /// Its name for `--store`.
    pub name: &'static str,
    /// The old and the new store of a move, or one store, or none for the memory store.
    pub(super) stores: Vec<Topology>,
    /// The options for the URL of the first store, which clients take in turn.
    options: [Option<&'static str>; 2],
    /// The steps of the move that clients take in turn. Step 1 is the first store alone.
    steps: [u8; 2],
}

/// All set-ups.
pub static SETUPS: LazyLock<Vec<Setup>> = LazyLock::new(|| {
    let described = STORES.iter().map(|store| Setup::on(Described(store)));
    let moving = |name| Setup { name, stores: vec![Redis, Postgres], ..Setup::on(Redis).with(&set_up::REDIS_FENCED) };
    let others = [
        Setup::of("memory", &[]),
        Setup::on(File),
        Setup::on(Postgres),
        Setup::on(Postgres).with(&set_up::POSTGRES_SESSION),
        Setup::on(PostgresStandby),
        Setup::on(PostgresSynchronous),
        Setup::on(PgBouncer),
        Setup::on(Mysql),
        Setup::on(Mysql).with(&set_up::MARIADB_SESSION),
        Setup::on(MysqlSemisync),
        Setup::on(Etcd),
        Setup::on(EtcdCluster),
        Setup::on(ZooKeeper).half_with("recipe=curator"),
        Setup::on(ZooKeeperEnsemble),
        Setup::on(Redis),
        Setup::on(Redis).with(&set_up::REDIS_FENCED),
        Setup::on(Sentinel),
        Setup::on(Sentinel).with(&set_up::SENTINEL_FENCED),
        Setup::on(Cluster),
        Setup::on(Cluster).with(&set_up::CLUSTER_FENCED),
        Setup::on(Redlock),
        Setup::on(Redlock).with(&set_up::REDLOCK_FENCED),
        moving("move-1-2").in_steps(1, 2),
        moving("move-2-3").in_steps(2, 3),
        moving("move-3-4").in_steps(3, 4),
        // A mistake, which every storm must find: these clients share no store.
        Setup::of("forgotten-host", &[File, File]).in_steps(1, 4),
    ];
    others.into_iter().chain(described).collect()
});

impl Setup {
    fn of(name: &'static str, stores: &[Topology]) -> Self {
        Self { name, stores: stores.to_vec(), options: [None; 2], steps: [1, 1] }
    }

    fn on(store: Topology) -> Self {
        Self::of(store.word(), &[store])
    }

    /// The same servers, with the name and the option of `variant`.
    fn with(self, variant: &SetUp) -> Self {
        Self { name: variant.name, options: [variant.option; 2], ..self }
    }

    fn half_with(self, option: &'static str) -> Self {
        Self { options: [None, Some(option)], ..self }
    }

    fn in_steps(self, one: u8, other: u8) -> Self {
        Self { steps: [one, other], ..self }
    }

    /// The products and versions of its servers, as far as their programs report them.
    pub fn servers(&self) -> Vec<String> {
        self.stores.iter().filter_map(|store| crate::versions::installed(*store)).collect()
    }

    pub(super) fn is_in_memory(&self) -> bool {
        self.stores.is_empty()
    }

    pub(super) fn has_a_network(&self) -> bool {
        self.stores.iter().any(|store| store.has_a_network())
    }

    /// Whether the client with this number can have the short faults of a cloud. The others keep TLS and HTTP/2.
    pub(super) fn has_a_cloud(&self, client: usize) -> bool {
        matches!(self.stores[..], [Described(_)]) && matches!(client, 1 | 2)
    }

    pub(super) fn has_sessions(&self) -> bool {
        self.options.contains(&set_up::POSTGRES_SESSION.option)
    }

    /// The URL for the client with this number, from the URLs of the stores.
    pub(super) fn url(&self, client: usize, stores: &[String]) -> String {
        let (Some(old), Some(new)) = (stores.first(), stores.last()) else { return "memory:storm".to_owned() };
        let add = |url: &str, option: &str| format!("{url}{}{option}", if url.contains('?') { '&' } else { '?' });
        let old = self.options[client % 2].map_or_else(|| old.clone(), |option| add(old, option));
        match self.steps[client % 2] {
            1 => old,
            2 => add(&old, &format!("moving_to={}", utf8_percent_encode(new, NON_ALPHANUMERIC))),
            3 => add(new, &format!("moving_from={}", utf8_percent_encode(&old, NON_ALPHANUMERIC))),
            _ => new.clone(),
        }
    }
}

/// The faults that a store can have again and again. It must keep all its promises through them.
pub(super) fn repeatable(store: Topology) -> &'static [ServerFault] {
    match store {
        Postgres | PostgresSession | Mysql => &[Freeze, Restart, ReadOnly, SlowWrites],
        Redis => &[Freeze, Restart, Fill, SlowWrites],
        Etcd | ZooKeeper => &[Freeze, Restart, SlowWrites],
        Described(_) => &[Freeze, Restart],
        Cluster => &[Freeze, Restart, MoveSlots],
        Redlock => &[Freeze, Restart, CrashMaster],
        EtcdCluster | ZooKeeperEnsemble => &[CrashMaster, FreezeLeader, CutOffLeader, CutOffFollower],
        PgBouncer | PostgresStandby | PostgresSynchronous | MysqlSemisync => &[Freeze],
        Sentinel => &[Restart],
        File => &[],
    }
}

/// The servers' last fault, which even the shortest storm has. Most cannot be undone.
pub(super) fn last(store: Topology) -> Option<ServerFault> {
    match store {
        Postgres | PostgresSession | Redis | Mysql | Etcd | ZooKeeper | Redlock => Some(JumpClock),
        Described(store) => store.start_on.map(|_| JumpClock),
        PostgresSynchronous | MysqlSemisync | EtcdCluster | ZooKeeperEnsemble => Some(CrashMaster),
        PostgresStandby | Sentinel | Cluster => Some(FailOver),
        File | PgBouncer => None,
    }
}

/// Whether the store may lose leases or writes from this fault on.
pub(super) fn is_unreliable_after(store: Topology, fault: ServerFault) -> bool {
    fault == FailOver || fault == JumpClock && !matches!(store, Etcd | ZooKeeper)
}

/// The step that ends a fault.
pub(super) fn remedy(fault: ServerFault) -> Option<ServerFault> {
    match fault {
        Freeze => Some(Thaw),
        Fill => Some(Clear),
        MoveSlots => Some(FinishMove),
        SlowWrites => Some(QuickWrites),
        ReadOnly => Some(Writable),
        CrashMaster | FreezeLeader | CutOffLeader | CutOffFollower => Some(Rejoin),
        _ => None,
    }
}
