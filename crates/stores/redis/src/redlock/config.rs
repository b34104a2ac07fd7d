//! The settings of the servers and of the rounds.

use std::time::Duration;

use fencepost_core::{
    error::Error,
    quorum::{Drift, Quorum},
    secret::Secret,
    url::{
        StoreUrl, parse_span,
        settings::{exactly_one, fences_from_clock, host_and_port, invalid, limit, secret},
    },
};

use crate::config::{DEFAULT_PORT, RedisConfig, database, take_tls};

/// The name of the store in errors.
pub(super) const STORE: &str = "Redlock";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The most servers in a URL. That is far more than make sense, since the client asks each of them for every lock.
const MAX_SERVERS: usize = 32;

/// The settings in a URL.
#[derive(Clone, Debug)]
pub struct RedlockConfig {
    /// At least one server. They should be three or five independent masters.
    pub nodes: Vec<RedisConfig>,
    /// How long to wait for each server's reply. A URL calls this `node_timeout`.
    pub node_limit: Duration,
    /// Whether grants have fences from the servers' clocks.
    pub(super) is_fenced: bool,
    /// How much earlier the client gives up a lease, because clocks run at different rates. The default is 1% of the
    /// TTL, and 2 ms are always added.
    pub(super) drift: Drift,
    /// How long a restarted server has no vote.
    pub(super) restart_guard: RestartGuard,
}

/// How long a restarted server has no vote, because it may have forgotten a lock that is still held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestartGuard {
    /// For the TTL of the request, which is enough if all clients use the same TTL for a lock.
    Ttl,
    /// For this long, or for the request's TTL if that is longer. If your clients' TTLs differ, pass the longest.
    AtLeast(Duration),
    /// Not at all. This is safe only if the servers forget nothing, with `appendonly yes` and `appendfsync always`.
    Off,
}

impl RestartGuard {
    /// How long a server must have been up for a claim of `ttl`.
    pub(super) fn span(self, ttl: Duration) -> Duration {
        match self {
            Self::Ttl => ttl,
            Self::AtLeast(span) => span.max(ttl),
            Self::Off => Duration::ZERO,
        }
    }
}

impl RedlockConfig {
    /// Reads `redlock://[USER:PASSWORD@]HOST[:PORT],…[/DATABASE]`, or a `redlocks:` URL for TLS. A single login before
    /// the first host applies to all servers, or each host can have its own.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        if url.hosts().is_empty() || url.hosts().len() > MAX_SERVERS {
            return Err(invalid(format!(
                "a `{}:` URL names 1 to {MAX_SERVERS} servers, separated by commas",
                url.scheme()
            ))
            .advise("name three or five independent masters"));
        }

        // One empty place is harmless: with one server less, a majority still overlaps each majority of all servers.
        if url.empty_hosts() > 1 {
            return Err(invalid(
                "the list of servers in the URL has empty places, so other clients may count other majorities",
            )
            .advise("name all servers; a variable in the URL may not be set"));
        }

        let is_fenced = fences_from_clock(&mut url)?;
        let tls = take_tls(&mut url)?;
        let option = url.take("user");
        let supplied = url.take_supplied_password();
        let for_all = secret(&mut url, "password")?;
        let node_limit = limit(&mut url, "node_timeout", Quorum::NODE_LIMIT)?;
        let connect_timeout = limit(&mut url, "connect_timeout", CONNECT_TIMEOUT)?;
        let drift = drift(&mut url)?;
        let restart_guard = restart_guard(&mut url)?;
        let database = database(url.take("db"), url.path())?;
        let mut nodes: Vec<RedisConfig> = Vec::new();

        for (place, text) in url.hosts().iter().enumerate() {
            let (host, port) = host_and_port(text, DEFAULT_PORT)?;
            if nodes.iter().any(|node| node.host.eq_ignore_ascii_case(&host) && node.port == port) {
                return Err(invalid(format!("the URL names the server {text} twice"))
                    .advise("each server has one vote, so name different servers"));
            }

            let (user, password) = url.login_of(place);
            // A server's own login comes before the common one.
            let password = supplied.clone().or_else(|| password.map(Secret::from)).or_else(|| for_all.clone());
            nodes.push(RedisConfig {
                password,
                tls: tls.clone(),
                database,
                user: exactly_one("user", user.map(str::to_owned), option.clone())?,
                timeout: node_limit,
                connect_timeout,
                ..RedisConfig::new(host, port)
            });
        }

        if nodes.iter().any(|node| node.user.is_some() && node.password.is_none()) {
            return Err(invalid("the URL gives a user without a password")
                .advise("write USER:PASSWORD@HOST, or name the password's file with `?password_file=/path`"));
        }
        url.finish(
            "user, password_file, node_timeout, connect_timeout, drift, restart_guard, fence, accept_risk (and for \
             `redlocks` URLs ca, cert, key, crl, tls_verify)",
        )?;
        Ok(Self { nodes, node_limit, is_fenced, drift, restart_guard })
    }

    /// The rules of its rounds.
    pub(super) fn quorum(&self) -> Result<Quorum, Error> {
        let mut quorum = Quorum::of(self.nodes.len()).ok_or_else(|| invalid("the URL names no server"))?;
        (quorum.node_limit, quorum.drift) = (self.node_limit, self.drift);
        Ok(quorum)
    }
}

fn drift(url: &mut StoreUrl) -> Result<Drift, Error> {
    let Some(text) = url.take("drift") else { return Ok(Drift::default()) };
    text.parse().ok().and_then(Drift::percent).ok_or_else(|| {
        let least = Drift::LEAST;
        let most = Drift::MOST;
        invalid(format!(
            "the URL option `drift` must be a percentage of the TTL from {least} to {most}, as in drift=2.5"
        ))
    })
}

fn restart_guard(url: &mut StoreUrl) -> Result<RestartGuard, Error> {
    match url.take("restart_guard").map(|text| parse_span(&text)) {
        None => Ok(RestartGuard::Ttl),
        Some(Some(Duration::ZERO)) => Ok(RestartGuard::Off),
        Some(Some(span)) => Ok(RestartGuard::AtLeast(span)),
        Some(None) => Err(invalid(
            "the URL option `restart_guard` must be a time span such as 1m, or 0 for servers that never lose data",
        )),
    }
}

#[cfg(test)]
mod tests {
    use fencepost_core::error::ErrorKind;

    use super::*;

    fn read(url: &str) -> Result<RedlockConfig, Error> {
        RedlockConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_url_names_several_servers() {
        let url = "redlock://:a@h1:7001,bob:b@h2,h3:7003/2?node_timeout=80ms&drift=2.5&restart_guard=1m";
        let config = read(url).unwrap();
        let nodes: Vec<_> = config
            .nodes
            .iter()
            .map(|node| (&*node.host, node.port, node.password.as_ref().and_then(Secret::initial)))
            .collect();
        assert_eq!(nodes, [("h1", 7001, Some("a".into())), ("h2", 6379, Some("b".into())), ("h3", 7003, None)]);
        assert_eq!(config.nodes[1].user.as_deref(), Some("bob"));
        assert!(config.nodes.iter().all(|node| node.database == 2 && node.timeout == Duration::from_millis(80)));
        assert_eq!(config.restart_guard, RestartGuard::AtLeast(Duration::from_secs(60)));
        assert_eq!(config.drift, Drift::percent(2.5).unwrap());
        assert!(!format!("{config:?}").contains("\"a\""));
        let plain = read("redlock://bob:x@h1,h2,h3").unwrap();
        assert!(plain.nodes.iter().all(|node| node.user.as_deref() == Some("bob") && node.tls.is_none()));
        assert_eq!((plain.node_limit, plain.restart_guard), (Duration::from_millis(50), RestartGuard::Ttl));
        assert_eq!(read("redlock://h?restart_guard=0").unwrap().restart_guard, RestartGuard::Off);
        assert!(read("redlocks://h1,h2,h3?ca=/a").unwrap().nodes.iter().all(|node| node.tls.is_some()));
    }

    #[test]
    fn what_is_not_known_is_refused_without_repeating_a_secret() {
        for bad in [
            "redlock://",
            "redlock://h1,h2,H1:6379",
            "redlock://h1,h2,h3:0",
            "redlock://h1,h2?drift=0.5",
            "redlock://h1,h2?drift=NaN",
            "redlock://h1,h2?drift=x",
            "redlock://h1,h2?restart_guard=soon",
            "redlock://h1,h2?node_timeout=0",
            "redlock://h1,h2?timeout=1s",
            "redlock://h1,h2?ca=/x",
            "redlock://bob@h1,h2",
            "redlock://bob:hunter2@h1,h2?user=alice",
        ] {
            let error = read(bad).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{bad}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn variables_that_are_not_set_do_not_shrink_the_quorum() {
        assert_eq!(read("redlock://a,b,c,").unwrap().nodes.len(), 3);
        for url in ["redlock://:x@a,,", "redlock://:x@a,,,:y@d,:z@e"] {
            assert!(read(url).unwrap_err().to_string().contains("empty places"), "{url}");
        }
    }
}
