//! Connects to one server and logs in, with TLS as the URL asks.
//!
//! # Design
//!
//! **The client never breaks off a handshake because the server has no TLS.** The server would log each one, and block
//! the host after `max_connect_errors`. So it finishes this login through a relay, and then connects directly.
//! Rejected: staying on the relay, which slows every statement.
//!
//! **The client catches a panic of the driver's login.** The driver panics when MariaDB asks for `ed25519` or `parsec`.
//! Rejected: the driver's features for these. It drops a last byte of 0 from the server's random challenge, so one
//! login in 256 would fail.

mod driver_tls;
mod relay;

use std::{io, net::IpAddr, panic::AssertUnwindSafe, time::Duration};

use fencepost_core::{
    addresses::first_to_answer,
    error::Error,
    files::Files,
    secret::{self, Secret},
    task,
    tls::{self, Policy, Verify},
};
use futures_util::FutureExt;
use mysql_async::{Conn, IoError, Opts, OptsBuilder};
use rustls::ClientConfig;

use self::relay::Greeted;
use crate::{
    config::MysqlConfig,
    failure::{self, Failure, STORE},
    os,
};

/// The password and TLS, which are the same for all servers.
#[derive(Debug)]
pub(crate) struct Login {
    password: Option<Secret>,
    tls: Option<(Policy, Files<ClientConfig>)>,
}

impl Login {
    pub(crate) fn new(config: &MysqlConfig) -> Result<Self, Error> {
        if !os::HAS_UNIX_SOCKETS {
            config.tls.iter().try_for_each(driver_tls::check)?;
        }
        let client = config.tls.as_ref().map(Policy::follow).transpose()?;
        Ok(Self { password: config.password.clone(), tls: config.tls.clone().zip(client) })
    }

    /// Connects and logs in. `options` must have no TLS settings. `limit` is the time that the caller allows.
    pub(crate) async fn connect(&self, options: &Opts, address: &str, limit: Duration) -> Result<Conn, Failure> {
        let attempt = |password| async move {
            let options = Opts::from(OptsBuilder::from_opts(options.clone()).pass(password));
            let connecting = first_to_answer(options.ip_or_hostname(), limit, |ip| self.connect_to(&options, ip));
            let outcome = AssertUnwindSafe(connecting).catch_unwind().await;
            outcome
                .map_err(|_| failure::driver_panicked(address))?
                .map_err(|error| failure::connecting(&error, address))
        };
        secret::log_in(self.password.as_ref(), attempt).await
    }

    async fn connect_to(&self, options: &Opts, ip: Option<IpAddr>) -> mysql_async::Result<Conn> {
        let builder = || OptsBuilder::from_opts(options.clone());
        let direct = || builder().resolved_ips(ip.map(|ip| vec![ip]));
        let plain = || Conn::new(direct());
        let Some((policy, client)) = self.tls.as_ref().filter(|_| options.socket().is_none()) else {
            return plain().await;
        };
        let client = client.newest();
        if !os::HAS_UNIX_SOCKETS {
            share_provider(&client);
            return driver_tls::log_in(direct(), policy).await;
        }

        let host = options.ip_or_hostname();
        let server = Greeted::read(tls::dial(host, ip, options.tcp_port()).await?).await?;
        if policy.is_optional() && !server.offers_tls() {
            return match server.log_in_plain(builder()).await {
                Ok(relayed) => Ok(replace(relayed, plain().await)),
                Err(mysql_async::Error::Io(_)) => plain().await,
                Err(refusal) => Err(refusal),
            };
        }

        share_provider(&client);
        // Tokens of cloud services and PAM need the password as it is. Only a verified server may ask for that.
        let options = builder().enable_cleartext_plugin(policy.verify != Verify::None);
        match server.log_in_encrypted(options, client, host).await {
            Err(mysql_async::Error::Io(IoError::Io(error))) if policy.is_optional() && rules_out_tls(&error) => {
                tls::warn_of_fallback(STORE, &error.to_string());
                plain().await
            }
            outcome => outcome,
        }
    }
}

/// Makes our provider of cryptography the default of the process, unless it has one. The driver uses that default, and
/// panics without it if both providers are built in.
fn share_provider(client: &ClientConfig) {
    let _ = client.crypto_provider().as_ref().clone().install_default();
}

/// Whether the two sides agree on no version or cipher, or the relay cannot run. A broken connection does not count.
fn rules_out_tls(error: &io::Error) -> bool {
    let of_tls = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    of_tls.is_some_and(|cause| *cause != rustls::Error::DecryptError) || error.kind() == io::ErrorKind::Unsupported
}

/// Prefers the direct connection. Keeps the relayed one if the direct one has failed, for example at the server's limit
/// of connections.
fn replace(relayed: Conn, direct: mysql_async::Result<Conn>) -> Conn {
    let Ok(direct) = direct else { return relayed };
    task::spawn(relayed.disconnect().map(drop));
    direct
}
