//! The addresses of the ensemble, and the settings of the connection.

use std::{fmt, path::PathBuf, time::Duration};

use fencepost_core::{
    error::Error,
    secret::Secret,
    secured::Secured,
    tls::{OPTIONS, Policy},
    url::{
        StoreUrl,
        settings::{self, host_and_port, invalid, limit},
    },
};

const DEFAULT_PORT: u16 = 2181;

/// Decides who may use the nodes that Fencepost creates, as the URL option `acl` does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// Every client of the ensemble has all permissions, and so can also delete your locks.
    #[default]
    Open,
    /// Only clients with the same login or certificate have access, so this needs one of the two.
    Creator,
}

/// The layout of a lock's nodes, which decides whether you share locks with Curator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Recipe {
    /// Fencepost's own layout, which supports readers and permits, and ignores other programs' nodes.
    #[default]
    Fencepost,
    /// The layout of Curator's `InterProcessMutex` at `/NAMESPACE/NAME`, so that it and Fencepost exclude each other.
    /// Any program's node with a number in its name counts as a claim, and there are no readers or permits.
    Curator,
}

/// The settings for an ensemble, which you pass to [`ZooKeeperStore::open`](crate::ZooKeeperStore::open) to configure
/// the store in code rather than by URL. Its `Debug` output leaves out secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct ZooKeeperConfig {
    /// The host and port of each server.
    pub servers: Vec<(String, u16)>,
    /// An existing path under which to keep all nodes, such as `/apps/shop`. Leave it empty to use the root.
    pub chroot: String,
    /// The user and password for the `digest` scheme. Unlike a login in a URL, this leaves `access` as it is.
    pub login: Option<(String, String)>,
    /// Who may use the nodes that Fencepost creates.
    pub access: Access,
    /// Whether to use Fencepost's node layout, or share locks with Curator.
    pub recipe: Recipe,
    /// The TLS settings, or `None` to connect without encryption.
    pub tls: Option<Tls>,
    /// How long to wait for the reply to one request.
    pub timeout: Duration,
    /// How long one attempt to connect to a server may take, including the handshake.
    pub connect_timeout: Duration,
}

/// The certificates for TLS connections, as paths of PEM files. The client always verifies the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The CA certificates to trust, or `None` to trust the system's.
    pub ca: Option<PathBuf>,
    /// The client's certificate and private key, for servers that require one.
    pub client: Option<(PathBuf, PathBuf)>,
}

/// A configuration with a password that can rotate, and all settings of TLS.
pub(crate) type SecuredConfig = Secured<ZooKeeperConfig>;

impl ZooKeeperConfig {
    /// Creates settings without TLS or a login, and with timeouts of 3 s for a reply and 2 s for connecting.
    pub fn new(servers: Vec<(String, u16)>) -> Self {
        Self {
            servers,
            chroot: String::new(),
            login: None,
            access: Access::Open,
            recipe: Recipe::Fencepost,
            tls: None,
            timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_secs(2),
        }
    }

    /// Reads the settings from `zookeeper://[USER:PASSWORD@]HOST[:PORT],…[/CHROOT]`, or from `zookeepers:` for TLS.
    ///
    /// `docs/stores/zookeeper.md` lists the options. A config holds a fixed password and always verifies TLS, so open
    /// the store by its URL if you need a password file that rotates, or `tls_verify`.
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
        let servers = match url.hosts() {
            [] => vec![("127.0.0.1".to_owned(), DEFAULT_PORT)],
            hosts => hosts.iter().map(|host| host_and_port(host.trim(), DEFAULT_PORT)).collect::<Result<_, _>>()?,
        };
        let mut config = Self::new(servers);
        config.chroot = chroot(url.path())?;

        let (user, password) = login(&mut url)?.unzip();
        config.login = user.zip(password.as_ref().map(|password| password.initial().unwrap_or_default()));
        let tls = (url.scheme() == "zookeepers").then(|| Policy::from_url(&mut url)).transpose()?;
        config.tls = tls.clone().map(|tls| Tls { ca: tls.ca, client: tls.identity });
        let certified = config.tls.as_ref().is_some_and(|tls| tls.client.is_some());

        config.access = match url.take("acl").as_deref() {
            None if config.login.is_some() => Access::Creator,
            None | Some("open") => Access::Open,
            Some("creator") if config.login.is_some() || certified => Access::Creator,
            Some("creator") => {
                return Err(invalid(
                    "the URL option `acl=creator` needs a user and a password, or a certificate (`cert` and `key`)",
                ));
            }
            Some(_) => return Err(invalid("the URL option `acl` must be open or creator")),
        };

        config.recipe = match url.take("recipe").as_deref() {
            None | Some("fencepost") => Recipe::Fencepost,
            Some("curator") => Recipe::Curator,
            Some(_) => return Err(invalid("the URL option `recipe` must be fencepost or curator")),
        };

        config.timeout = limit(&mut url, "timeout", config.timeout)?;
        config.connect_timeout = limit(&mut url, "connect_timeout", config.connect_timeout)?;
        url.finish(&format!(
            "user, password_file, acl, recipe, timeout, connect_timeout (and for `zookeepers` URLs {OPTIONS})"
        ))?;
        Ok(Secured::new(config, password, tls))
    }
}

fn chroot(path: &str) -> Result<String, Error> {
    if path.split(',').skip(1).any(|part| part.contains(':')) {
        return Err(invalid("the URL names a server after the path")
            .advise("write the path once, after all servers: zookeeper://H1:2181,H2:2181,H3:2181/CHROOT"));
    }
    let path = path.trim_end_matches('/');
    let sound = |part: &str| !part.is_empty() && part != "." && part != ".." && !part.chars().any(char::is_control);
    if path.is_empty() || path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(sound)) {
        return Ok(path.to_owned());
    }
    Err(invalid("the path of the URL is not a valid ZooKeeper path, such as /apps/shop"))
}

fn login(url: &mut StoreUrl) -> Result<Option<(String, Secret)>, Error> {
    match settings::credentials(url)? {
        (None, None) => Ok(None),
        (Some(user), Some(password)) if !user.contains(':') => Ok(Some((user, password))),
        (Some(_), Some(_)) => Err(invalid("a ZooKeeper user name cannot contain a colon")),
        _ => Err(invalid("the URL gives a user without a password, or a password without a user")
            .advise("write zookeeper://USER:PASSWORD@HOST, or name the password's file with `?password_file=/path`")),
    }
}

impl fmt::Debug for ZooKeeperConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZooKeeperConfig")
            .field("servers", &self.servers)
            .field("chroot", &self.chroot)
            .field("user", &self.login.as_ref().map(|(user, _)| user))
            .field("access", &self.access)
            .field("recipe", &self.recipe)
            .field("tls", &self.tls)
            .field("timeout", &self.timeout)
            .field("connect_timeout", &self.connect_timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::error::ErrorKind;

    use super::*;

    fn read(url: &str) -> Result<ZooKeeperConfig, Error> {
        ZooKeeperConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_url_names_an_ensemble() {
        let config =
            read("zookeeper://bob:s%40crt@a:7000,b,[::1]:7001/apps/shop?timeout=150ms&recipe=curator").unwrap();
        let servers = [("a".to_owned(), 7000), ("b".to_owned(), 2181), ("::1".to_owned(), 7001)];
        assert_eq!((&*config.servers, &*config.chroot), (&servers[..], "/apps/shop"));
        assert_eq!(config.login, Some(("bob".to_owned(), "s@crt".to_owned())));
        assert_eq!((config.access, config.recipe, config.timeout.as_millis()), (Access::Creator, Recipe::Curator, 150));
        assert_eq!(read("zookeeper://").unwrap(), ZooKeeperConfig::new(vec![("127.0.0.1".to_owned(), 2181)]));
        assert_eq!(read("zookeeper://h/").unwrap().chroot, "");
        let certified = read("zookeepers://h?ca=/a&cert=/b&key=/c&acl=creator").unwrap();
        assert_eq!((certified.access, certified.tls.unwrap().ca), (Access::Creator, Some("/a".into())));
    }

    #[test]
    fn an_invalid_url_is_refused_without_repeating_a_secret() {
        for bad in [
            "zookeeper://h:x",
            "zookeeper://h:0",
            "zookeeper://[::1",
            "zookeeper://h/a//b",
            "zookeeper://h1:2181/a,h2:2181/a",
            "zookeeper://h/a/../b",
            "zookeeper://h?tiemout=1s",
            "zookeeper://h?timeout=0",
            "zookeeper://h?ca=/x",
            "zookeepers://h?cert=/x",
            "zookeeper://h?acl=creator",
            "zookeepers://h?acl=creator",
            "zookeeper://h?recipe=zab",
            "zookeeper://bob@h",
            "zookeeper://bob:hunter2@h?user=alice",
            "zookeeper://bob:hunter2@h?password_file=/nowhere",
        ] {
            let error = read(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
        assert!(!format!("{:?}", read("zookeeper://bob:hunter2@h").unwrap()).contains("hunter2"));
    }
}
