//! Connections of the driver, for benchmarks that compare bare statements with a lock.

use fencepost_core::{
    error::{Error, Operation},
    store::BoxFuture,
    url::StoreUrl,
};
use mysql_async::Conn;

use crate::{config::MysqlConfig, login::Login};

/// The first server of a URL.
#[derive(Debug)]
pub struct BareMysql(MysqlConfig);

impl BareMysql {
    /// Reads the URL as the store does.
    ///
    /// # Errors
    /// As for [`MysqlConfig::from_url`].
    pub fn from_url(url: StoreUrl) -> Result<Self, Error> {
        MysqlConfig::from_url(url).map(Self)
    }

    /// Connects with the store's login and TLS.
    #[inline(never)]
    pub fn connect(&self) -> BoxFuture<'_, Result<Conn, Error>> {
        let Self(config) = self;
        Box::pin(async move {
            let login = Login::new(config)?;
            let connected = login.connect(&config.options(0), &config.addresses()[0], config.connect_timeout).await;
            connected.map_err(|failure| failure.error(Operation::Open, None))
        })
    }
}
