//! The settings of a cluster.

use fencepost_core::{
    error::Error,
    url::{
        StoreUrl,
        settings::{host_and_port, invalid},
    },
};

use crate::config::{self, RedisConfig, database, options_of};

const DEFAULT_PORT: u16 = 6379;

/// The settings for a cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// At least one node to contact at the start. They differ only in their addresses.
    pub nodes: Vec<RedisConfig>,
}

impl ClusterConfig {
    /// Reads `redis+cluster://[USER:PASSWORD@]NODE[:PORT],…`, with the options of a single server.
    pub fn from_url(mut url: StoreUrl) -> Result<Self, Error> {
        if url.hosts().is_empty() {
            return Err(invalid("the URL names no node of the cluster").advise("write redis+cluster://NODE,NODE"));
        }
        let mut node = RedisConfig::new("", 0);
        node.database = database(url.take("db"), url.path())?;
        let node = node.take_options(&mut url)?;
        let at = |host: &String| host_and_port(host, DEFAULT_PORT).map(|(host, port)| node.at(&host, port));
        let nodes = url.hosts().iter().map(at).collect::<Result<Vec<_>, _>>()?;
        config::refuse_twice(&nodes)?;
        url.finish(&options_of(node.tls.is_some()))?;
        Ok(Self { nodes })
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
        assert!(config.nodes.iter().all(|node| node.password.as_ref().unwrap().initial().unwrap() == "pw"));
        assert!(!format!("{config:?}").contains("pw"));
    }

    #[test]
    fn what_is_not_known_is_refused() {
        for bad in ["redis+cluster:", "redis+cluster://a/x", "redis+cluster://a,a", "redis+cluster://a?nope=1"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
