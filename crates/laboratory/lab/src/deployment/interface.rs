//! What every deployment offers to a stage or a storm.

use std::{fmt, net::SocketAddr};

use fencepost_servers::{
    Network, Side, StoreServer,
    set_up::{Entrance, Servers},
};
use tokio::runtime::Handle;

use super::server_fault::ServerFault;
use crate::stop::Stop;

/// A relay in front of a store, for one client. It ends when dropped.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) network: Network,
    /// The store's URL through the relay.
    pub(crate) url: String,
    _entrance: Entrance,
}

/// The servers of a store, or its directory. They end when dropped.
pub(crate) trait Deployment: fmt::Debug + Send + Sync {
    fn servers(&self) -> &dyn Servers;

    /// Adds the options that all its URLs have.
    fn with_options(&self, url: String) -> String {
        url
    }

    /// Its URL for clients.
    fn url(&self) -> String {
        self.with_options(self.servers().store_url())
    }

    /// The address of its server, if there is only one.
    fn address(&self) -> Option<SocketAddr> {
        <[_; 1]>::try_from(self.servers().addresses()).ok().map(|[only]| only)
    }

    /// Its server, if the store has a description. All such stores speak HTTP.
    fn described(&self) -> Option<&dyn StoreServer> {
        None
    }

    /// A new relay for one client. Blocks.
    ///
    /// # Errors
    /// If the store has no network, or no port is free.
    fn route(&self) -> Result<Route, Stop> {
        let network = Handle::current().block_on(self.servers().relay())?;
        let entrance = self.servers().through(&network);
        Ok(Route { url: self.with_options(entrance.url.clone()), network, _entrance: entrance })
    }

    /// Its URL for clients that know only one server.
    fn url_of_one(&self) -> String {
        self.url()
    }

    /// The URL of a replica.
    ///
    /// # Errors
    /// [`Stop::NotInstalled`] if there is none.
    fn url_of_replica(&self) -> Result<String, Stop> {
        Err(Stop::NotInstalled("there is no replica here".into()))
    }

    /// Its URL for clients on one side of a partition. The first leader is on the far side. Blocks.
    ///
    /// # Errors
    /// [`Stop::NotInstalled`] if no partition is possible.
    fn url_from(&self, side: Side) -> Result<String, Stop> {
        Err(Stop::NotInstalled(format!("no partition is possible here, so that there is no {side:?} side")))
    }

    /// The logs of its servers, by their names.
    fn logs(&self) -> Vec<(String, String)> {
        self.servers().logs()
    }

    /// A description that changes when the fault takes effect. `None` if nothing shows the fault. Blocks.
    ///
    /// # Errors
    /// If the state cannot be read.
    fn shows(&self, _fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(None)
    }

    /// Makes the fault. Blocks.
    ///
    /// # Errors
    /// [`Stop::NotInstalled`] if this store cannot have it.
    fn inflict(&self, fault: ServerFault) -> Result<(), Stop>;
}
