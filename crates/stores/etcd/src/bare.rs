//! The bare requests that a lock is made of, for benchmarks that compare them with the lock.

use std::sync::Arc;

use fencepost_core::{
    clock::BootClock,
    error::{Error, Operation},
};
use tonic::Response;

use crate::{
    api::{
        self, NO_PUTS, TxnRequest, WATCH, WatchCreateRequest, WatchRequest, WatchResponse, changed_by, created_by,
        exactly, none_below, put, txn_if,
    },
    config::EtcdConfig,
    connection::Connection,
    failure::{self, Failure},
};

/// The same connection as the store's, and a lease for the keys that the benchmark writes.
#[derive(Clone, Debug)]
pub struct BareEtcd {
    connection: Arc<Connection>,
    lease: i64,
}

impl BareEtcd {
    /// Connects, and grants a lease of three hours.
    ///
    /// # Errors
    /// As `Locks::open`.
    pub async fn connect(config: &EtcdConfig) -> Result<Self, Error> {
        let connection = Arc::new(Connection::new(config, BootClock::shared())?);
        // Nobody renews it, and a benchmark can take more than an hour.
        let lease = connection.grant_lease(3 * 3600).await.map_err(|failure| failure.error(Operation::Open, None))?.id;
        Ok(Self { connection, lease })
    }

    /// One transaction: puts the key on the lease if it is absent.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn put_if_absent(&self, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        let txn = txn_if(vec![created_by(key, 0)], vec![put(key, value, self.lease)]);
        Ok(self.connection.txn(txn).await.map_err(failed)?.message.succeeded)
    }

    /// One transaction with the two conditions that a lock needs. No key begins with `prefix`, so the claim overtakes
    /// no waiter (W3). The key `barrier` does not exist, so the client can invalidate a request that is still in flight
    /// (C1).
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn put_if_first(&self, prefix: &[u8], key: &[u8], value: &[u8], barrier: &[u8]) -> Result<bool, Error> {
        let txn = TxnRequest {
            compare: vec![none_below(prefix), changed_by(barrier, 0)],
            success: vec![put(key, value, self.lease)],
            failure: vec![exactly(barrier).keys_only().op()],
        };
        Ok(self.connection.txn(txn).await.map_err(failed)?.message.succeeded)
    }

    /// Watches a key. Each call of the returned function does what a waiter does: it waits for the next deletion of the
    /// key, then sends a read and a keep-alive (T1).
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn wait_behind(&self, key: &[u8]) -> Result<impl AsyncFnMut() -> Result<(), Error>, Error> {
        let watch = self.connection.ask(|member| async move {
            let create = WatchCreateRequest { key: key.to_vec(), filters: vec![NO_PUTS], ..Default::default() };
            let request = member.request(WatchRequest { create: Some(create), cancel: None });
            let mut events = api::subscribe::<_, WatchResponse>(member.channel, WATCH, request).await?;
            events.next().await?; // confirms the watch
            Ok(Response::new(events))
        });
        let mut events = watch.await.map_err(failed)?.message;
        Ok(async move || {
            events.next().await.ok().flatten().ok_or_else(|| failed(failure::unexpected_reply()))?;
            let read = self.connection.range(exactly(key));
            tokio::try_join!(read, self.connection.keep_alive(self.lease)).map(drop).map_err(failed)
        })
    }

    /// One delete.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn delete(&self, key: &[u8]) -> Result<(), Error> {
        self.connection.delete(key).await.map(drop).map_err(failed)
    }

    /// Ends the lease.
    ///
    /// # Errors
    /// When the cluster does not answer.
    pub async fn close(&self) -> Result<(), Error> {
        self.connection.revoke(self.lease).await.map_err(failed)
    }
}

fn failed(failure: Failure) -> Error {
    failure.error(Operation::Run, None)
}
