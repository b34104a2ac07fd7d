//! The settings of a cluster.

use fencepost_core::{
    error::Error,
    url::{
        StoreUrl,
        settings::{host_and_port, invalid},
    },
};

use crate::config::{self, RedisConfig, SecuredConfig, database, options_of};

const DEFAULT_PORT: u16 = 6379;

/// The settings for a cluster, which you pass to [`RedisStore::open_cluster`](crate::RedisStore::open_cluster). `Debug`
/// leaves out secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The nodes to contact at the start, of which one must be reachable. The settings of the first apply to all.
    pub nodes: Vec<RedisConfig>,
}

impl ClusterConfig {
    /// Reads the settings from `redis+cluster://[USER:PASSWORD@]NODE[:PORT],…`, or from `rediss+cluster:` for TLS.
    ///
    /// The options are those of [`RedisConfig::from_url`]. Only Valkey 9 supports a path that names a database other
    /// than 0.
    ///
    /// # Errors
    /// The same as for [`RedisConfig::from_url`]. It also fails if the URL names no node, or one twice.
    pub fn from_url(url: StoreUrl) -> Result<Self, Error> {
        Ok(Self { nodes: config::typed(Self::read(url)?)? })
    }

    /// Reads the nodes of the URL. There is at least one.
    pub(crate) fn read(mut url: StoreUrl) -> Result<Vec<SecuredConfig>, Error> {
        if url.hosts().is_empty() {
            return Err(invalid("the URL names no node of the cluster").advise("write redis+cluster://NODE,NODE"));
        }
        let mut node = RedisConfig::new("", 0);
        node.database = database(url.take("db"), url.path())?;
        let node = node.take_options(&mut url)?;
        let at = |host: &String| host_and_port(host, DEFAULT_PORT).map(|(host, port)| config::at(&node, &host, port));
        let nodes = url.hosts().iter().map(at).collect::<Result<Vec<_>, _>>()?;
        config::refuse_twice(&nodes)?;
        url.finish(&options_of(node.policy.is_some()))?;
        Ok(nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str) -> Result<ClusterConfig, Error> {
        ClusterConfig::from_url(StoreUrl::parse(url).unwrap())
    }

    #[test]
    fn a_url_names_nodes() {
        let config = read("redis+cluster://bob:pw@a,b:7000/1?timeout=150ms").unwrap();
        assert!(config.nodes.iter().all(|node| node.database == 1));
        assert_eq!(read("redis+cluster://a?db=2").unwrap().nodes[0].database, 2);
        assert_eq!(config.nodes.iter().map(RedisConfig::address).collect::<Vec<_>>(), ["a:6379", "b:7000"]);
        assert!(config.nodes.iter().all(|node| node.password.as_deref() == Some("pw")));
        assert!(!format!("{config:?}").contains("pw"));
    }

    #[test]
    fn what_is_not_known_is_refused() {
        for bad in ["redis+cluster:", "redis+cluster://a/x", "redis+cluster://a,a", "redis+cluster://a?nope=1"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
