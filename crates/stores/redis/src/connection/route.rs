//! How a connection finds its server: at a fixed address, or by asking for the master each time.

use std::{fmt, sync::Arc};

use fencepost_core::{error::Error, store::BoxFuture};
use redis::{AsyncConnectionConfig, RedisError};

use super::{link::Link, server::Server};
use crate::{
    config::RedisConfig,
    failure::{self, Failure, is_deposed},
};

/// Where a [`Connection`](super::Connection) leads.
pub(crate) trait Route: fmt::Debug + Send + Sync {
    /// Connects to the server that is the right one now. The caller limits the time.
    fn connect<'a>(
        &'a self,
        settings: &'a AsyncConnectionConfig,
    ) -> BoxFuture<'a, Result<(Link, Arc<Server>), Failure>>;

    /// The destination, for errors and logs.
    fn destination(&self) -> String;

    /// Whether a refusal means that the right server is another one by now. Then the client connects again and repeats
    /// the command. If that does not help, it reports this failure.
    fn leads_elsewhere(&self, refusal: &RedisError) -> Option<Failure>;
}

/// Always the same address.
#[derive(Debug)]
pub(crate) struct Fixed(Arc<Server>);

impl Fixed {
    pub(crate) fn new(config: &RedisConfig) -> Result<Self, Error> {
        Ok(Self(Arc::new(Server::new(config)?)))
    }
}

impl Route for Fixed {
    fn connect<'a>(
        &'a self,
        settings: &'a AsyncConnectionConfig,
    ) -> BoxFuture<'a, Result<(Link, Arc<Server>), Failure>> {
        Box::pin(async { Ok((self.0.connect(settings).await?, self.0.clone())) })
    }

    fn destination(&self) -> String {
        self.0.address.clone()
    }

    /// A master that turned into a replica: its host name may lead to the new master by now.
    fn leads_elsewhere(&self, refusal: &RedisError) -> Option<Failure> {
        is_deposed(refusal).then(|| failure::answered(refusal))
    }
}
