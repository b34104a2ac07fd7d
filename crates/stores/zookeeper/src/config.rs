//! The addresses of the ensemble, and the settings of the connection.

use std::time::Duration;

use fencepost_core::{
    error::Error,
    secret::Secret,
    tls::{OPTIONS, Policy},
    url::{
        StoreUrl,
        settings::{self, host_and_port, invalid, limit},
    },
};

const DEFAULT_PORT: u16 = 2181;

/// Decides who may use the nodes that Fencepost creates, as the URL option `acl` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Every client of the ensemble has all permissions, and so can also delete your locks.
    Open,
    /// Only clients with the same login or certificate have access, so this needs one of the two.
    Creator,
}

/// The layout of a lock's nodes, which decides whether you share locks with Curator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipe {
    /// Fencepost's own layout, which supports readers and permits, and ignores other programs' nodes.
    Fencepost,
    /// The layout of Curator's `InterProcessMutex` at `/NAMESPACE/NAME`, so that it and Fencepost exclude each other.
    /// Any program's node with a number in its name counts as a claim, and there are no readers or permits.
    Curator,
}

/// The settings in a URL.
#[derive(Clone, Debug)]
pub struct ZooKeeperConfig {
    /// The host and port of each server.
    pub servers: Vec<(String, u16)>,
    /// An existing path under which to keep all nodes, such as `/apps/shop`. It is empty for the root.
    pub chroot: String,
    /// The user for the `digest` scheme.
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Secret>,
    pub(crate) access: Access,
    pub(crate) recipe: Recipe,
    pub(crate) tls: Option<Policy>,
    /// How long to wait for the reply to one request.
    pub timeout: Duration,
    /// How long one attempt to connect to a server may take, including the handshake.
    pub connect_timeout: Duration,
}

impl ZooKeeperConfig {
    /// Reads `zookeeper://[USER:PASSWORD@]HOST[:PORT],…[/CHROOT]`, or a `zookeepers:` URL for TLS.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        let servers = match url.hosts() {
            [] => vec![("127.0.0.1".to_owned(), DEFAULT_PORT)],
            hosts => hosts.iter().map(|host| host_and_port(host.trim(), DEFAULT_PORT)).collect::<Result<_, _>>()?,
        };
        let chroot = chroot(url.path())?;

        let (user, password) = login(&mut url)?.unzip();
        let tls = (url.scheme() == "zookeepers").then(|| Policy::from_url(&mut url)).transpose()?;
        let has_certificate = tls.as_ref().is_some_and(|tls| tls.identity.is_some());

        let access = match url.take("acl").as_deref() {
            None if user.is_some() => Access::Creator,
            None | Some("open") => Access::Open,
            Some("creator") if user.is_some() || has_certificate => Access::Creator,
            Some("creator") => {
                return Err(invalid(
                    "the URL option `acl=creator` needs a user and a password, or a certificate (`cert` and `key`)",
                ));
            }
            Some(_) => return Err(invalid("the URL option `acl` must be open or creator")),
        };

        let recipe = match url.take("recipe").as_deref() {
            None | Some("fencepost") => Recipe::Fencepost,
            Some("curator") => Recipe::Curator,
            Some(_) => return Err(invalid("the URL option `recipe` must be fencepost or curator")),
        };

        let timeout = limit(&mut url, "timeout", Duration::from_secs(3))?;
        let connect_timeout = limit(&mut url, "connect_timeout", Duration::from_secs(2))?;
        url.finish(&format!(
            "user, password_file, acl, recipe, timeout, connect_timeout (and for `zookeepers` URLs {OPTIONS})"
        ))?;
        Ok(Self { servers, chroot, user, password, access, recipe, tls, timeout, connect_timeout })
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
        assert_eq!((config.user, config.password.unwrap().initial()), (Some("bob".into()), Some("s@crt".into())));
        assert_eq!((config.access, config.recipe, config.timeout.as_millis()), (Access::Creator, Recipe::Curator, 150));
        assert_eq!(read("zookeeper://").unwrap().servers, [("127.0.0.1".to_owned(), 2181)]);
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
