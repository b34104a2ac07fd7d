//! The addresses of the members, and the settings of the connection.

use std::time::Duration;

use fencepost_core::{
    error::Error,
    secret::Secret,
    tls::{OPTIONS, Policy},
    url::{
        StoreUrl,
        settings::{address, credentials, host_and_port, invalid, limit},
    },
};

const DEFAULT_PORT: u16 = 2379;

/// The settings in a URL.
#[derive(Clone, Debug)]
pub struct EtcdConfig {
    /// The client address of at least one member, as `HOST:PORT`. They are tried in order, from a random start.
    pub members: Vec<String>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Secret>,
    pub(crate) tls: Option<Policy>,
    /// The name to expect in the members' certificates, when it is not the host's.
    pub(crate) server_name: Option<String>,
    /// How long to wait for one member's reply to a request.
    pub timeout: Duration,
    /// How long one attempt to connect to a member may take.
    pub connect_timeout: Duration,
    pub(crate) recipe: Recipe,
}

/// The layout of a lock's keys, which decides whether you share locks with etcd's own clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipe {
    /// Fencepost's own layout, which supports every kind of lock. Other programs' keys never block a lock.
    Fencepost,
    /// The layout of `etcdctl lock NAMESPACE/NAME`, so that it and Fencepost exclude each other. Use it to migrate one
    /// program at a time. It has no readers or permits, and takes several locks one after the other.
    Etcd,
}

impl EtcdConfig {
    /// Reads `etcd://[USER:PASSWORD@]HOST[:PORT],…`, or an `etcds:` URL for TLS. It ignores the environment variables
    /// of `etcdctl`, so that the same URL never leads two clients to two clusters.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        if url.path().starts_with("//") {
            return Err(invalid("an etcd URL contains no http:// or https://")
                .advise("write etcd://HOST:PORT,HOST:PORT, or etcds: in place of https:"));
        }
        if !matches!(url.path(), "" | "/") {
            return Err(invalid("an etcd URL has no path")
                .advise("write etcd://HOST:PORT, and choose the prefix of the keys with the namespace"));
        }

        let member = |host: &String| host_and_port(host, DEFAULT_PORT).map(|(host, port)| address(&host, port));
        let members = match url.hosts() {
            [] => vec![address("127.0.0.1", DEFAULT_PORT)],
            hosts => hosts.iter().map(member).collect::<Result<_, _>>()?,
        };
        let (user, password) = credentials(&mut url)?;
        if user.is_some() != password.is_some() {
            return Err(invalid("the URL gives a user without a password, or a password without a user")
                .advise("write etcd://USER:PASSWORD@HOST, or use the URL options `user` and `password_file`"));
        }

        let timeout = limit(&mut url, "timeout", Duration::from_secs(2))?;
        let connect_timeout = limit(&mut url, "connect_timeout", Duration::from_secs(2))?;
        let recipe = match url.take("recipe").as_deref() {
            None | Some("fencepost") => Recipe::Fencepost,
            Some("etcd") => Recipe::Etcd,
            Some(_) => return Err(invalid("the URL option `recipe` must be fencepost or etcd")),
        };

        let tls = (url.scheme() == "etcds").then(|| Policy::from_url(&mut url)).transpose()?;
        let server_name = tls.as_ref().and_then(|_| url.take("server_name"));
        url.finish(&format!(
            "user, password_file, timeout, connect_timeout, recipe (and for `etcds` URLs {OPTIONS}, server_name)"
        ))?;
        Ok(Self { members, user, password, tls, server_name, timeout, connect_timeout, recipe })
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
        assert_eq!((config.user, config.password.unwrap().initial()), (Some("bob".into()), Some("s@crt".into())));
        assert_eq!((config.timeout.as_millis(), config.recipe), (150, Recipe::Etcd));
        assert_eq!(parsed("etcd://").unwrap().members, ["127.0.0.1:2379"]);
        let config = parsed("etcds://h?ca=/a&cert=/b&key=/c&server_name=n").unwrap();
        assert_eq!((config.tls.unwrap().ca, config.server_name.as_deref()), (Some("/a".into()), Some("n")));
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
