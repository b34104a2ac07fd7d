//! Connections of the driver, for benchmarks that compare bare statements with a lock.

use std::{future::poll_fn, sync::Arc};

use fencepost_core::{
    error::{Error, Operation},
    secret::Secret,
    store::BoxFuture,
    task,
    tls::Policy,
    url::StoreUrl,
};
use tokio::sync::Notify;
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Socket, config::SslMode, tls::MakeTlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{config::PostgresConfig, failure, session, tls::or_plain};

/// The first server of a URL.
#[derive(Debug)]
pub struct BarePostgres(PostgresConfig);

impl BarePostgres {
    /// Reads the URL as the store does.
    ///
    /// # Errors
    /// As for [`PostgresConfig::from_url`].
    pub fn from_url(url: StoreUrl) -> Result<Self, Error> {
        PostgresConfig::from_url(url).map(Self)
    }

    /// The URL's settings.
    pub fn config(&self) -> &PostgresConfig {
        &self.0
    }

    /// Connects with the store's login and TLS. The `Notify` fires for each notification.
    #[inline(never)]
    pub fn connect(&self) -> BoxFuture<'_, Result<(Client, Arc<Notify>), Error>> {
        let Self(config) = self;
        Box::pin(async move {
            let host = &config.hosts[0];
            let mut settings = session::settings(config, host, None, None);
            if let Some(password) = config.password.as_ref().and_then(Secret::initial) {
                settings.password(password);
            }
            let plain = dial(&settings, NoTls);
            let connected = match config.tls.as_ref().map(Policy::client).transpose()? {
                None => plain.await,
                Some(tls) => match dial(&settings, MakeRustlsConnect::new(tls)).await {
                    Err(error) if settings.get_ssl_mode() == SslMode::Prefer => or_plain(error, plain).await,
                    outcome => outcome,
                },
            };
            connected.map_err(|error| failure::connecting(&error, &host.to_string()).error(Operation::Open, None))
        })
    }
}

async fn dial(
    settings: &Config,
    tls: impl MakeTlsConnect<Socket, Stream: Send + 'static>,
) -> Result<(Client, Arc<Notify>), tokio_postgres::Error> {
    let (client, mut connection) = settings.connect(tls).await?;
    let notifications = Arc::new(Notify::new());
    let arrived = notifications.clone();
    task::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notification(_) = message {
                arrived.notify_one();
            }
        }
    });
    Ok((client, notifications))
}
