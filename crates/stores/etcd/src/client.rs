//! The state that all operations of one client share.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, atomic::AtomicBool},
};

use fencepost_core::{
    batches::RenewalLimit, claim_path::PathChoice, clock::Clock, error::Error, name::Namespace, owner::Owner,
};
use tokio::sync::Semaphore;

use crate::{
    api::{KeyValue, MAX_TXN_OPS},
    batch::BatchSender,
    claims::Claims,
    config::EtcdConfig,
    connection::Connection,
    keys::Keys,
    known_keys::KnownKeys,
    listener::Listener,
    record::Record,
    sessions::Sessions,
    shared_reads::SharedReads,
};

/// How many claims ask at once for a place behind other claims of this client.
const JOINING: usize = 16;
/// The number of keys that a renewal reads in one transaction.
pub(crate) const RENEWED_TOGETHER: usize = MAX_TXN_OPS - 3;
/// The number of full batches of renewals that may be in flight at once.
const RENEWING: usize = 8;

/// What a scan of one lock has found. An owner token has one claim, unless several clients have claimed with it.
pub(crate) type ClaimsByOwner = HashMap<Owner, Vec<(KeyValue, Record)>>;

pub(crate) struct Client {
    pub(crate) connection: Arc<Connection>,
    pub(crate) batches: BatchSender,
    pub(crate) choice: PathChoice,
    pub(crate) keys: Keys,
    pub(crate) claims: Arc<Claims>,
    pub(crate) known_keys: KnownKeys,
    pub(crate) scans_of_holders: SharedReads<Arc<ClaimsByOwner>>,
    pub(crate) scans_of_claims: SharedReads<Arc<ClaimsByOwner>>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) listener: Listener,
    pub(crate) clock: Arc<dyn Clock>,
    /// Whether the task that releases forgotten claims is running.
    pub(crate) releases_forgotten: AtomicBool,
    pub(crate) joining: Semaphore,
    pub(crate) renewing: RenewalLimit,
}

impl Client {
    /// Starts the listener, but sends nothing yet.
    pub(crate) fn new(config: &EtcdConfig, namespace: &Namespace, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let connection = Arc::new(Connection::new(config, clock.clone())?);
        let keys = Keys::new(namespace, config.recipe);
        let claims = Arc::new(Claims::new(keys.clone()));
        let sessions = Arc::new(Sessions::new(connection.clone(), keys.clone(), clock.clone(), claims.clone()));
        let listener = Listener::open(connection.clone(), claims.clone(), clock.clone());
        let releases_forgotten = AtomicBool::new(false);
        let joining = Semaphore::new(JOINING);
        let renewing = RenewalLimit::new(RENEWING, RENEWED_TOGETHER);
        let batches = BatchSender::new(connection.clone(), config.recipe);
        let choice = PathChoice::of_new_client();

        Ok(Self {
            connection,
            batches,
            choice,
            keys,
            claims,
            known_keys: KnownKeys::default(),
            scans_of_holders: SharedReads::default(),
            scans_of_claims: SharedReads::default(),
            sessions,
            listener,
            clock,
            releases_forgotten,
            joining,
            renewing,
        })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("keys", &self.keys).finish_non_exhaustive()
    }
}
