//! What a URL asks of TLS: whether to use it, which files, and how much of the server's certificate to check.
//!
//! # Design
//!
//! **`require` checks the certificate and the name.** In libpq and MySQL it checks nothing, but somebody between client
//! and server could then grant locks. Rejected: their meaning, which would take the check from URLs that rely on it.
//!
//! **Only a CA from a file can vouch without a name.** The system's CAs sign certificates for everybody.

use std::{net::IpAddr, path::PathBuf};

use crate::{
    diagnosis::{Finding, Severity},
    error::Error,
    url::{
        StoreUrl,
        settings::{client_certificate, invalid},
    },
};

/// The URL options that [`Policy::from_url`] reads, for messages.
pub const OPTIONS: &str = "ca, cert, key, crl, tls_verify";

/// How a client uses TLS. The default demands it, and checks the server with the system's CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// What the client checks.
    pub verify: Verify,
    /// The CAs to trust, or the server's own certificate.
    pub ca: Option<PathBuf>,
    /// Files with certificate revocation lists, or directories of them.
    pub crls: Vec<PathBuf>,
    /// The client's certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    need: Need,
    /// Whether the URL has `sslmode=verify-ca` without a `tls_verify` to confirm it. A wrong name then causes a
    /// warning, because such URLs are often copied without knowing that they check no name.
    pub(super) warns_of_name: bool,
}

/// How much of the server's certificate the client checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verify {
    /// Nothing.
    None,
    /// Who signed it, and that it is still valid.
    Ca,
    /// That, and the host's name.
    #[default]
    Full,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Need {
    #[default]
    Required,
    Preferred,
    /// No network is involved, so `doctor` has nothing to report.
    PreferredOnLoopback,
}

/// The option `sslmode` of PostgreSQL and MySQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS without a check, if the server offers it.
    #[default]
    Prefer,
    /// TLS, with the checks that `tls_verify` names.
    Require,
    /// TLS with these checks.
    Exactly(Verify),
}

impl SslMode {
    /// Reads the words of libpq, MySQL and their drivers.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::error::ErrorKind::InvalidInput) for any other word.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Ok(match text.to_ascii_lowercase().replace('_', "-").as_str() {
            "disable" | "disabled" => Self::Disable,
            "allow" | "prefer" | "preferred" => Self::Prefer,
            "require" | "required" => Self::Require,
            "no-verify" | "trust" => Self::Exactly(Verify::None),
            "verify-ca" => Self::Exactly(Verify::Ca),
            "verify-full" | "verify-identity" => Self::Exactly(Verify::Full),
            _ => return Err(invalid("`sslmode` must be disable, prefer, require, verify-ca or verify-full")),
        })
    }

    /// Removes `sslmode` from the URL, and the switch `tls` that many drivers have in its place.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::error::ErrorKind::InvalidInput) for an unknown value, or if the two disagree.
    pub fn from_url(url: &mut StoreUrl) -> Result<Self, Error> {
        let mode = url.take("sslmode").as_deref().map(Self::parse).transpose()?.unwrap_or_default();
        match (mode, url.take_switch("tls")?) {
            (Self::Prefer, Some(true)) => Ok(Self::Require),
            (Self::Prefer | Self::Disable, Some(false)) => Ok(Self::Disable),
            (Self::Disable, Some(true)) | (_, Some(false)) => {
                Err(invalid("the URL turns TLS both on and off").advise("keep only `sslmode`"))
            }
            _ => Ok(mode),
        }
    }
}

impl Policy {
    /// Demands TLS with all checks.
    pub fn verified(ca: Option<PathBuf>, identity: Option<(PathBuf, PathBuf)>) -> Self {
        Self { ca, identity, ..Self::default() }
    }

    /// Removes the [`OPTIONS`] from a URL that demands TLS.
    ///
    /// # Errors
    /// [`InvalidInput`](crate::error::ErrorKind::InvalidInput) for an unknown value, or options that disagree.
    pub fn from_url(url: &mut StoreUrl) -> Result<Self, Error> {
        Self::read(url, None)
    }

    /// The same for a URL with an `sslmode`, which leads to `hosts`. Any of the options makes TLS mandatory.
    ///
    /// # Errors
    /// As for [`from_url`](Self::from_url).
    pub fn for_mode<'a>(
        mode: SslMode,
        url: &mut StoreUrl,
        mut hosts: impl Iterator<Item = &'a str>,
    ) -> Result<Option<Self>, Error> {
        if mode == SslMode::Disable && url.option("tls_verify") == Some("none") {
            url.take("tls_verify");
        }

        match (mode, OPTIONS.split(", ").find(|option| url.option(option).is_some())) {
            (SslMode::Disable, None) => Ok(None),
            (SslMode::Disable, Some(option)) => {
                Err(invalid(format!("`{option}` needs TLS, which is turned off")).advise("write `sslmode=verify-full`"))
            }
            (SslMode::Prefer, None) => {
                let need = if hosts.all(is_loopback) { Need::PreferredOnLoopback } else { Need::Preferred };
                Ok(Some(Self { verify: Verify::None, need, ..Self::default() }))
            }
            (SslMode::Prefer | SslMode::Require, _) => Self::read(url, None).map(Some),
            (SslMode::Exactly(verify), _) => Self::read(url, Some(verify)).map(Some),
        }
    }

    fn read(url: &mut StoreUrl, by_mode: Option<Verify>) -> Result<Self, Error> {
        let warns_of_name = by_mode == Some(Verify::Ca) && url.option("tls_verify").is_none();
        let verify = match url.take("tls_verify").as_deref() {
            None => by_mode.unwrap_or_default(),
            Some("full") => Verify::Full,
            Some("ca") => Verify::Ca,
            Some("none") => Verify::None,
            Some(_) => return Err(invalid("the URL option `tls_verify` must be full, ca or none")),
        };

        if by_mode.is_some_and(|by_mode| by_mode != verify) {
            return Err(invalid("`sslmode` and `tls_verify` ask for different checks of the server")
                .advise("remove `tls_verify`, or write `sslmode=require` beside it"));
        }
        if let (Verify::None, Some(option)) = (verify, &url.check_demanded_by) {
            return Err(invalid(format!("`{option}` asks for a check of the server, but another option turns it off"))
                .advise("remove one of them"));
        }

        let crls = Vec::from_iter(url.take("crl").map(PathBuf::from));
        if verify == Verify::None && !crls.is_empty() {
            return Err(invalid("the URL names a revocation list, but turns off the check of the server")
                .advise("remove `tls_verify=none`"));
        }
        let ca = url.take("ca").filter(|ca| ca != "system").map(PathBuf::from);
        Ok(Self { verify, crls, warns_of_name, ..Self::verified(ca, client_certificate(url)?) })
    }

    /// Whether the client may go without TLS where it does not work.
    pub fn is_optional(&self) -> bool {
        self.need != Need::Required
    }

    pub(super) fn checks_name(&self) -> bool {
        self.verify == Verify::Full || self.ca.is_none()
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        let unchecked = |found, change| {
            Finding::ok("tls", found)
                .matters(Severity::Risk, "somebody between client and server can read the login and grant locks")
                .change(change)
        };

        Some(match (self.need, self.verify) {
            (Need::PreferredOnLoopback, _) => return None,
            (Need::Preferred, _) => unchecked(
                "encrypted only if the server offers it, and the server is not verified",
                "write `sslmode=verify-full`, and name a private CA with `ca`",
            ),
            (_, Verify::None) => unchecked(
                "encrypted, but the server is not verified",
                "name the server's certificate or its CA with `ca`, and write `tls_verify=ca` in place of `none`",
            ),
            _ if self.checks_name() => Finding::ok("tls", "the server's certificate and name are verified"),
            _ if self.warns_of_name => Finding::ok("tls", "`verify-ca` verifies the certificate, but not its name")
                .matters(Severity::Risk, "every owner of a certificate from the same CA can pose as the server")
                .change("write `sslmode=verify-full`, or add `tls_verify=ca` if the CA signs only for this server"),
            _ => Finding::ok("tls", "the server's certificate is verified, but not its name"),
        })
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(host: &str, options: &str) -> Result<Option<Policy>, Error> {
        let mut url = StoreUrl::parse(&format!("postgres:?{options}")).unwrap();
        Policy::for_mode(SslMode::from_url(&mut url)?, &mut url, [host].into_iter())
    }

    #[test]
    fn doctor_reports_optional_tls_where_there_is_a_network() {
        let finding = |host| policy(host, "").unwrap().unwrap().finding();
        assert_eq!(finding("db.example").unwrap().severity, Severity::Risk);
        assert_eq!(finding("::1"), None);
    }

    #[test]
    fn options_that_disagree_are_refused() {
        for options in [
            "sslmode=verify-full&tls_verify=none",
            "sslmode=require&tls=no",
            "sslmode=disable&tls=yes",
            "sslmode=disable&tls_verify=full",
            "tls_verify=none&crl=/list",
            "tls_verify=",
        ] {
            assert!(policy("h", options).is_err(), "{options}");
        }
    }
}
