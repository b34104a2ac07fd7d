//! The state that all operations share: the servers, the names of the keys, and the waiters of this client.

use std::sync::{Arc, atomic::AtomicBool};

use fencepost_core::{
    batcher::Batcher,
    claim::Claimant,
    claim_path::PathChoice,
    clock::Clock,
    demand::Demand,
    error::Error,
    exchange::Trail,
    name::{LockName, Namespace},
    owner::Owner,
    particulars::Particulars,
    task::Home,
};
use redis::cmd;
use tokio::sync::Notify;

use crate::{
    batch::BatchSender,
    claims::Claims,
    connection::request::{Delivery, Reply},
    failure::Failure,
    keys::Keys,
    record,
    scripts::Script,
    servers::Servers,
};

/// One client of a single master, or of the masters of a cluster.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) servers: Servers,
    pub(crate) batcher: Batcher<BatchSender>,
    pub(crate) choice: PathChoice,
    pub(crate) keys: Keys,
    /// The channel on which this client gets its messages.
    pub(crate) channel: String,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) claims: Claims,
    /// Each grant has a fence from the server's clock, as `fence=clock` asks.
    is_fenced: bool,
    pub(crate) home: Home,
    pub(crate) demand: Demand,
    /// A task waits for messages, so the listener must not put its connection off.
    pub(crate) hurry: Notify,
    /// Whether the listener has ever tried to connect.
    pub(crate) has_listened: AtomicBool,
    details: Particulars,
}

impl Client {
    /// `id` names the client's channel.
    pub(crate) fn new(
        servers: Servers,
        namespace: &Namespace,
        id: &str,
        is_fenced: bool,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let keys = Keys::new(namespace);
        Arc::new(Self {
            batcher: Batcher::start(BatchSender::to(&servers, &keys)),
            choice: PathChoice::of_new_client(),
            servers,
            channel: keys.channel(id),
            keys,
            claims: Claims::new(clock.clone()),
            clock,
            is_fenced,
            home: Home::here(),
            demand: Demand::default(),
            hurry: Notify::new(),
            has_listened: AtomicBool::new(false),
            details: Particulars::default(),
        })
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// The text that the server keeps about a claimant.
    pub(crate) fn details(&self, claimant: &Arc<Claimant>) -> Arc<str> {
        self.details.of(claimant, |claimant| record::json(claimant, &self.channel, None))
    }

    /// Calls a script with the keys of one lock.
    pub(crate) async fn call(
        &self,
        script: &Script,
        name: &LockName,
        arguments: &[impl AsRef<[u8]>],
        delivery: Delivery,
    ) -> Result<Reply, Failure> {
        self.servers.call(script, &self.keys.all(name), arguments, delivery, &Trail::default()).await
    }

    /// Calls a script that must not run twice. A read goes first, which connects again if the server has closed an idle
    /// connection.
    pub(crate) async fn call_once(&self, script: &Script, name: &LockName, argument: String) -> Result<Reply, Failure> {
        let key = self.keys.lock(name);
        self.servers.ask(&key, cmd("PTTL").arg(&key)).await.map_err(Failure::not_applied)?;
        self.call(script, name, &[argument], Delivery::Once).await
    }

    pub(crate) fn close(&self) {
        // The connection first. Otherwise a waiter that wakes could queue again, and nobody would wake it.
        self.servers.close();
        self.claims.close();
    }
}

/// A random id for a client.
pub(crate) fn new_id() -> Result<String, Error> {
    Ok(Owner::random()?.to_string()[..20].to_owned())
}
