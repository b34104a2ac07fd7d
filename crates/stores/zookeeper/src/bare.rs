//! The bare requests that a lock is made of, for benchmarks that compare them with the lock.

use std::sync::{Arc, Weak};

use fencepost_core::{
    clock::BootClock,
    error::{Error, Operation},
    limits::Ttl,
};
use tokio::sync::oneshot;

use crate::{
    config::{Access, ZooKeeperConfig},
    connection::Servers,
    failure::{self, Failure},
    listener::Listener,
    session::Session,
    wire::{Code, CreateMode, CreateResponse, GetChildrenResponse, Request, Stat},
};

/// A session that sends the raw requests of a lock, so that a benchmark can compare them with the real thing. You don't
/// need it to take locks.
#[derive(Clone, Debug)]
pub struct BareZooKeeper {
    session: Arc<Session>,
    chroot: String,
    access: Access,
}

impl BareZooKeeper {
    /// Opens a session with the default TTL, over the same kind of connection as the store uses.
    ///
    /// # Errors
    /// Connecting can fail as in `Locks::open`.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because connecting creates no node.
    pub async fn connect(config: &ZooKeeperConfig) -> Result<Self, Error> {
        let servers = Servers::new(config)?;
        let events = Weak::<Listener>::new();
        let session = Session::open(servers, Ttl::DEFAULT, config.timeout, BootClock::shared(), events).await;
        let session = Arc::new(session.map_err(|failure| failure.error(Operation::Open, None))?);
        Ok(Self { session, chroot: config.chroot.clone(), access: config.access })
    }

    /// Creates a container node at `path` under the chroot, unless it already exists.
    ///
    /// # Errors
    /// Fails if the servers refuse the request or do not reply.
    ///
    /// # Cancel safety
    /// If you drop the future, the container may have been created.
    pub async fn make_container(&self, path: &str) -> Result<(), Error> {
        let create = Request::create(&self.path(path), &[], self.access, CreateMode::Container);
        match self.session.ask::<CreateResponse>(create).await {
            Ok(_) => Ok(()),
            Err(failure) if failure.cause.is(Code::NODE_EXISTS) => Ok(()),
            Err(failure) => Err(claimed(failure)),
        }
    }

    /// Creates an ephemeral sequential node in `container` and lists the container in the same round trip, as taking a
    /// lock does. Returns the node's full path.
    ///
    /// # Errors
    /// Fails if the servers refuse the request or do not reply.
    ///
    /// # Cancel safety
    /// If you drop the future, the node may have been created, and then it lasts until the session ends.
    pub async fn create(&self, container: &str, name: &str, data: &[u8]) -> Result<String, Error> {
        let container = self.path(container);
        let node = format!("{container}/{name}");
        let create = Request::create(&node, data, self.access, CreateMode::EphemeralSequential);
        let both = self
            .session
            .ask_both::<CreateResponse, GetChildrenResponse>(create, Request::children(&container, false))
            .await;
        let (created, listed) = both.map_err(claimed)?;
        listed.map_err(claimed)?;
        created.map(|created| created.path).map_err(claimed)
    }

    /// Deletes the node that [`create`](BareZooKeeper::create) returned, as a release does.
    ///
    /// # Errors
    /// Fails if the servers refuse the request or do not reply.
    ///
    /// # Cancel safety
    /// If you drop the future, the node may have been deleted.
    pub async fn delete(&self, whole_path: &str) -> Result<(), Error> {
        self.session.ask(Request::delete(whole_path)).await.map_err(claimed)
    }

    /// Watches the node `ahead`, as a waiter does. The returned future completes once that node is deleted and a read
    /// has confirmed that the node `own` still exists.
    ///
    /// # Errors
    /// Fails if the servers refuse the request or do not reply.
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn wait_behind(&self, ahead: &str, own: &str) -> Result<impl Future<Output = Result<(), Error>>, Error> {
        let (watcher, deleted) = oneshot::channel();
        self.session.watch(ahead, watcher).await.map_err(claimed)?;
        Ok(async move {
            deleted.await.map_err(|_| claimed(failure::broken()))?;
            self.session.ask::<Stat>(Request::exists(own)).await.map(drop).map_err(claimed)
        })
    }

    /// Sends an empty transaction, so that you can measure the latency of a write.
    ///
    /// # Errors
    /// Fails if the servers refuse the request or do not reply.
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn round_trip(&self) -> Result<(), Error> {
        self.session.ask(Request::empty_transaction()).await.map_err(claimed)
    }

    fn path(&self, path: &str) -> String {
        format!("{}/{path}", self.chroot)
    }
}

fn claimed(failure: Failure) -> Error {
    failure.error(Operation::Claim, None)
}
