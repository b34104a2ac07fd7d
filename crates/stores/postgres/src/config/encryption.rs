//! Finds the settings and files of TLS where libpq finds them.

use std::path::PathBuf;

use fencepost_core::{
    error::Error,
    tls::{self, Policy, SslMode, Verify},
    url::settings::invalid,
};

use super::{hosts::Host, libpq::Settings};

pub(super) fn policy(settings: &mut Settings<'_>, hosts: &[Host]) -> Result<Option<Policy>, Error> {
    let binds_channel = settings.requires("channel_binding")?;
    let mode = match mode(settings)? {
        SslMode::Prefer if binds_channel => SslMode::Require,
        mode => mode,
    };
    complete_identity(settings)?;

    let url_names_ca = settings.url.option("ca").is_some();
    let names = hosts.iter().filter_map(|host| if let Host::Tcp(name, _) = host { Some(name.as_str()) } else { None });
    let mut policy = Policy::for_mode(mode, &mut settings.url, names)?;
    if binds_channel {
        // Channel binding protects against a man in the middle. A certificate that is verified in full does the same.
        let verified = policy.as_mut().filter(|policy| policy.verify != Verify::None);
        let message =
            "`channel_binding=require`, from the URL, a service or PGCHANNELBINDING, needs `sslmode=verify-full`";
        verified.ok_or_else(|| invalid(message))?.verify = Verify::Full;
    }

    let Some(mut policy) = policy else { return Ok(None) };
    if policy.identity.is_none() {
        policy.identity = outside_identity(settings, &policy)?;
    }

    if policy.verify != Verify::None {
        if !url_names_ca {
            policy.ca = outside_ca(settings)?;
        }
        if policy.crls.is_empty() {
            policy.crls = outside_crls(settings, &policy);
        }
    }
    Ok(Some(policy))
}

/// Reads `sslmode`. `prefer` counts as unset, so it disables no check that a service file or a variable asks for.
fn mode(settings: &mut Settings<'_>) -> Result<SslMode, Error> {
    let in_url = SslMode::from_url(&mut settings.url);
    let mut modes =
        std::iter::once(in_url).chain(settings.all_outside_url("sslmode").map(|mode| SslMode::parse(&mode)));
    let demanded = settings.outside_url("sslrootcert").is_some_and(|ca| ca == "system")
        || settings.outside_url("requiressl").is_some_and(|wanted| wanted.starts_with('1'));
    let default = if demanded { SslMode::Require } else { SslMode::Prefer };
    modes.find(|mode| !matches!(mode, Ok(SslMode::Prefer))).unwrap_or(Ok(default))
}

fn outside_cert_and_key(settings: &Settings<'_>) -> [Option<String>; 2] {
    [("sslcert", "postgresql.crt"), ("sslkey", "postgresql.key")]
        .map(|(setting, file)| settings.outside_url(setting).or_else(|| settings.default_file(file)))
}

/// Adds the other half where the URL has only the client's certificate or only its key.
fn complete_identity(settings: &mut Settings<'_>) -> Result<(), Error> {
    let [cert, key] = outside_cert_and_key(settings);
    let url = &mut settings.url;
    if let Some(file) = url.take("sslcert") {
        // In Prisma's URLs, `sslcert` without a key names the CA.
        let stands_alone = key.is_none() && url.option("key").is_none() && url.option("ca").is_none();
        url.set(if stands_alone { "ca" } else { "cert" }, file)?;
    }
    match (url.option("cert"), url.option("key"), cert, key) {
        (Some(_), None, _, Some(key)) => url.set("key", key),
        (None, Some(_), Some(cert), _) => url.set("cert", cert),
        _ => Ok(()),
    }
}

fn outside_identity(settings: &Settings<'_>, policy: &Policy) -> Result<Option<(PathBuf, PathBuf)>, Error> {
    let is_named = settings.outside_url("sslcert").or_else(|| settings.outside_url("sslkey")).is_some();
    let is_demanded = is_named && !policy.is_optional();
    let identity = match outside_cert_and_key(settings) {
        [Some(cert), Some(key)] => (cert.into(), key.into()),
        _ if is_demanded => return Err(invalid("the settings `sslcert` and `sslkey` must be given together")),
        _ => return Ok(None),
    };
    if is_demanded {
        return Ok(Some(identity));
    }

    Ok(match tls::client(rustls::RootCertStore::empty(), Some(&identity)) {
        // Keys in libpq's folder often have a passphrase, and are meant for psql. Under cron, each warning would cause
        // a mail.
        Err(error) if !is_named => {
            tracing::debug!(%error, "the client connects without the certificate in libpq's folder");
            None
        }
        outcome => is_usable(outcome).then_some(identity),
    })
}

/// As in libpq, a `root.crt` replaces the system's CAs, and it must be sound if it exists.
fn outside_ca(settings: &Settings<'_>) -> Result<Option<PathBuf>, Error> {
    if let Some(ca) = settings.outside_url("sslrootcert") {
        return Ok((ca != "system").then(|| ca.into()));
    }
    let Some(ca) = settings.default_file("root.crt").map(PathBuf::from) else { return Ok(None) };
    match tls::authorities(Some(&ca)) {
        Ok(_) => Ok(Some(ca)),
        Err(error) => Err(error.advise("repair or remove that file, or write `ca=system` to trust the system's CAs")),
    }
}

fn outside_crls(settings: &Settings<'_>, policy: &Policy) -> Vec<PathBuf> {
    let mut paths: Vec<_> = ["sslcrl", "sslcrldir"].iter().filter_map(|name| settings.outside_url(name)).collect();
    if paths.is_empty() && policy.ca.is_some() {
        paths.extend(settings.default_file("root.crl"));
    }
    // libpq ignores a missing file too.
    let exists = |path: &PathBuf| {
        is_usable(
            path.metadata().map_err(|source| invalid(format!("cannot read {}", path.display())).caused_by(source)),
        )
    };
    paths.into_iter().map(PathBuf::from).filter(exists).collect()
}

/// A file that the URL does not name may be meant for another server, so its error is only a warning.
fn is_usable<T>(outcome: Result<T, Error>) -> bool {
    outcome.inspect_err(|error| tracing::warn!("the client connects without one of libpq's TLS files: {error}")).is_ok()
}
