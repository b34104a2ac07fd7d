//! The addresses of the members, and the settings of the connection.

use std::{fmt, path::PathBuf, time::Duration};

use fencepost_core::{
    error::Error,
    secret::Secret,
    secured::Secured,
    tls::{OPTIONS, Policy},
    url::{
        StoreUrl,
        settings::{address, credentials, host_and_port, invalid, limit},
    },
};

const DEFAULT_PORT: u16 = 2379;

/// The settings for an etcd cluster, which you pass to [`EtcdStore::open`](crate::EtcdStore::open) to configure the
/// store in code rather than by URL. Its `Debug` output leaves out secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct EtcdConfig {
    /// The client address of at least one member, as `HOST:PORT`. They are tried in order, from a random start.
    pub members: Vec<String>,
    /// The user and password, if the cluster has authentication turned on.
    pub login: Option<(String, String)>,
    /// The TLS settings, or `None` to connect without encryption.
    pub tls: Option<Tls>,
    /// How long to wait for one member's reply to a request.
    pub timeout: Duration,
    /// How long one attempt to connect to a member may take.
    pub connect_timeout: Duration,
    /// Whether to use Fencepost's key layout, or share locks with etcd's own clients.
    pub recipe: Recipe,
}

/// The layout of a lock's keys, which decides whether you share locks with etcd's own clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Recipe {
    /// Fencepost's own layout, which supports every kind of lock. Other programs' keys never block a lock.
    #[default]
    Fencepost,
    /// The layout of `etcdctl lock NAMESPACE/NAME`, so that it and Fencepost exclude each other. Use it to migrate one
    /// program at a time. It has no readers or permits, and takes several locks one after the other.
    Etcd,
}

/// The certificates for TLS connections, as paths of PEM files. The client always verifies the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA certificates to trust, or `None` to trust the system's.
    pub ca: Option<PathBuf>,
    /// The client's certificate and private key, for servers that require one.
    pub client: Option<(PathBuf, PathBuf)>,
    /// The name to expect in the members' certificates, when it is not the host's.
    pub server_name: Option<String>,
}

/// A configuration with a password that can rotate, and all settings of TLS.
pub(crate) type SecuredConfig = Secured<EtcdConfig>;

impl EtcdConfig {
    /// Creates settings without TLS or a login, and with timeouts of 2 s for a reply and for connecting. Write each
    /// member as `HOST:PORT`. An empty list means `127.0.0.1:2379`.
    pub fn new(members: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let mut members: Vec<String> = members.into_iter().map(Into::into).collect();
        if members.is_empty() {
            members.push(format!("127.0.0.1:{DEFAULT_PORT}"));
        }
        Self {
            members,
            login: None,
            tls: None,
            timeout: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(2),
            recipe: Recipe::Fencepost,
        }
    }

    /// Reads the settings from `etcd://[USER:PASSWORD@]HOST[:PORT],HOST[:PORT],…`, or from an `etcds:` URL for TLS.
    ///
    /// `docs/stores/etcd.md` lists the options. A URL without a host means 127.0.0.1. The environment variables of
    /// `etcdctl` are ignored, so that the same URL never leads two clients to two clusters.
    ///
    /// A config holds a fixed password and always verifies TLS, so open the store by its URL if you need a password
    /// file that rotates, or `tls_verify`.
    ///
    /// # Errors
    /// Fails with [`InvalidInput`](fencepost_core::error::ErrorKind::InvalidInput) if the URL is malformed, or has an
    /// unknown option or one that a config cannot hold, such as `crl`.
    pub fn from_url(url: StoreUrl) -> Result<Self, Error> {
        Self::read(url)?.into_config()
    }

    pub(crate) fn secured(&self) -> SecuredConfig {
        let tls = self.tls.clone().map(|tls| Policy::verified(tls.ca, tls.client));
        Secured::new(self.clone(), self.login.clone().map(|(_, password)| Secret::from(password)), tls)
    }

    pub(crate) fn read(mut url: StoreUrl) -> Result<SecuredConfig, Error> {
        if url.path().starts_with("//") {
            return Err(invalid("an etcd URL contains no http:// or https://")
                .advise("write etcd://HOST:PORT,HOST:PORT, or etcds: in place of https:"));
        }
        if !matches!(url.path(), "" | "/") {
            return Err(invalid("an etcd URL has no path")
                .advise("write etcd://HOST:PORT, and choose the prefix of the keys with the namespace"));
        }

        let member = |host: &String| host_and_port(host, DEFAULT_PORT).map(|(host, port)| address(&host, port));
        let members = url.hosts().iter().map(member).collect::<Result<Vec<_>, _>>()?;
        let mut config = Self::new(members);
        let (user, password) = credentials(&mut url)?;
        config.login = match (user, &password) {
            (Some(user), Some(password)) => Some((user, password.initial().unwrap_or_default())),
            (None, None) => None,
            _ => {
                return Err(invalid("the URL gives a user without a password, or a password without a user")
                    .advise("write etcd://USER:PASSWORD@HOST, or use the URL options `user` and `password_file`"));
            }
        };

        config.timeout = limit(&mut url, "timeout", config.timeout)?;
        config.connect_timeout = limit(&mut url, "connect_timeout", config.connect_timeout)?;
        config.recipe = match url.take("recipe").as_deref() {
            None | Some("fencepost") => Recipe::Fencepost,
            Some("etcd") => Recipe::Etcd,
            Some(_) => return Err(invalid("the URL option `recipe` must be fencepost or etcd")),
        };

        let tls = (url.scheme() == "etcds").then(|| Policy::from_url(&mut url)).transpose()?;
        config.tls =
            tls.clone().map(|tls| Tls { ca: tls.ca, client: tls.identity, server_name: url.take("server_name") });
        url.finish(&format!(
            "user, password_file, timeout, connect_timeout, recipe (and for `etcds` URLs {OPTIONS}, server_name)"
        ))?;
        Ok(Secured::new(config, password, tls))
    }
}

impl fmt::Debug for EtcdConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdConfig")
            .field("members", &self.members)
            .field("user", &self.login.as_ref().map(|(user, _)| user))
            .field("tls", &self.tls)
            .field("timeout", &self.timeout)
            .field("connect_timeout", &self.connect_timeout)
            .field("recipe", &self.recipe)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::error::ErrorKind;

    use super::*;

    fn parsed(url: &str) -> Result<EtcdConfig, Error> {
        EtcdConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_url_names_the_members() {
        let config = parsed("etcd://bob:s%40crt@a,b:1,[::1],[::1]:2?timeout=150ms&recipe=etcd").unwrap();
        assert_eq!(config.members, ["a:2379", "b:1", "[::1]:2379", "[::1]:2"]);
        assert_eq!(config.login, Some(("bob".to_owned(), "s@crt".to_owned())));
        assert_eq!((config.timeout.as_millis(), config.recipe), (150, Recipe::Etcd));
        assert_eq!(parsed("etcd://").unwrap(), EtcdConfig::new(["127.0.0.1:2379"]));
        let tls = parsed("etcds://h?ca=/a&cert=/b&key=/c&server_name=n").unwrap().tls.unwrap();
        assert_eq!((tls.ca, tls.server_name.as_deref()), (Some("/a".into()), Some("n")));
    }

    #[test]
    fn an_invalid_url_is_refused_without_repeating_a_secret() {
        for bad in [
            "etcd://h:x",
            "etcd://h:0",
            "etcd://:1",
            "etcd://[::1",
            "etcd://h]",
            "etcd://h/x",
            "etcd://http://h:2379,http://i:2379",
            "etcd://h?tiemout=1s",
            "etcd://h?timeout=0",
            "etcd://h?recipe=curator",
            "etcd://h?ca=/x",
            "etcds://h?cert=/x",
            "etcd://bob@h",
            "etcd://bob:hunter2@h?user=alice",
            "etcd://bob:hunter2@h?password_file=/nowhere",
        ] {
            let error = parsed(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
        assert!(!format!("{:?}", parsed("etcd://bob:hunter2@h").unwrap()).contains("hunter2"));
    }
}
