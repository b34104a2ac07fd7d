//! The driver's own TLS, which has fewer options. It is for Windows, where the relay cannot run.

use std::io;

use fencepost_core::{
    error::Error,
    tls::{self, Policy, Verify},
    url::settings::invalid,
};
use mysql_async::{ClientIdentity, Conn, DriverError, OptsBuilder, SslOpts};

/// Refuses a policy that the driver cannot follow.
pub(super) fn check(policy: &Policy) -> Result<(), Error> {
    if policy.verify == Verify::Ca || !policy.crls.is_empty() {
        return Err(invalid("on Windows, the MySQL store has neither `crl` nor `sslmode=verify-ca`")
            .advise("write `sslmode=verify-full`, without `crl`"));
    }
    Ok(())
}

pub(super) async fn log_in(options: OptsBuilder, policy: &Policy) -> mysql_async::Result<Conn> {
    let identity = policy.identity.clone().map(|(cert, key)| ClientIdentity::new(cert.into(), key.into()));
    let ssl = SslOpts::default().with_client_identity(identity);
    let encrypted = if policy.verify == Verify::None {
        options.clone().ssl_opts(ssl.with_danger_accept_invalid_certs(true))
    } else {
        let roots = tls::trusted(policy.ca.as_deref()).map_err(io::Error::other)?;
        let ssl = ssl.with_root_certs(roots.iter().map(|der| der.to_vec().into()).collect());
        options.clone().ssl_opts(ssl.with_disable_built_in_roots(true)).enable_cleartext_plugin(true)
    };
    match Conn::new(encrypted).await {
        Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)) if policy.is_optional() => {
            Conn::new(options).await
        }
        outcome => outcome,
    }
}
