//! Finds the servers of a key: the only master, a cluster's master for its slot, or all servers of a Redlock.

use std::ops::RangeInclusive;

use fencepost::Error;
use fencepost_redis::internal::{ClusterConfig, RedisConfig, SentinelConfig};
use futures_util::future::select_all;
use redis::{Cmd, FromRedisValue, Value, aio::MultiplexedConnection, cmd};

use super::connection::{connect, failed};

/// One connection to each master.
#[derive(Clone)]
pub(super) struct Masters {
    connections: Vec<MultiplexedConnection>,
    /// Which master of a cluster has which slots. Empty if each master has each key.
    slots: Vec<(RangeInclusive<u16>, usize)>,
}

impl Masters {
    /// Connects to independent servers, each of which has every key.
    pub(super) async fn all(configs: &[RedisConfig]) -> Result<Self, Error> {
        let mut connections = Vec::new();
        for config in configs {
            connections.push(connect(config).await.map_err(failed)?);
        }
        Ok(Self { connections, slots: Vec::new() })
    }

    /// Connects to the masters that the first node names.
    pub(super) async fn of_cluster(config: &ClusterConfig) -> Result<Self, Error> {
        let node = config.nodes.first().ok_or_else(|| failed("no node of the cluster is named"))?;
        let mut admin = connect(node).await.map_err(failed)?;
        let ranges: Vec<Vec<Value>> = cmd("CLUSTER").arg("SLOTS").query_async(&mut admin).await.map_err(failed)?;
        let mut addresses = Vec::new();
        let mut masters = Self { connections: Vec::new(), slots: Vec::new() };

        for range in ranges {
            let (slots, host, port) = read(range).ok_or_else(|| failed("CLUSTER SLOTS makes no sense"))?;
            let host = host.filter(|host| !host.is_empty()).unwrap_or_else(|| node.host.clone());
            let address = (host, port);
            let place = match addresses.iter().position(|known| *known == address) {
                Some(place) => place,
                None => {
                    let at = node.at(&address.0, port);
                    masters.connections.push(connect(&at).await.map_err(failed)?);
                    addresses.push(address);
                    addresses.len() - 1
                }
            };
            masters.slots.push((slots, place));
        }
        Ok(masters)
    }

    /// The servers that have this key.
    pub(super) async fn of(&self, key: &str) -> Result<Servers, Error> {
        if self.slots.is_empty() {
            return Ok(Servers(self.connections.clone()));
        }
        let mut any = self.connections.first().ok_or_else(|| failed("no master is known"))?.clone();
        let slot: u16 = cmd("CLUSTER").arg("KEYSLOT").arg(key).query_async(&mut any).await.map_err(failed)?;
        let place = self.slots.iter().find(|(slots, _)| slots.contains(&slot)).map(|(_, place)| *place);
        let master = place.and_then(|place| self.connections.get(place).cloned());
        Ok(Servers(vec![master.ok_or_else(|| failed("no master has the slot"))?]))
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = MultiplexedConnection> {
        self.connections.iter().cloned()
    }
}

/// The servers that have a key.
pub(super) struct Servers(Vec<MultiplexedConnection>);

impl Servers {
    /// Sends a command to all of them, and is done when a majority has answered.
    pub(super) async fn ask(&self, command: &Cmd) -> Result<(), Error> {
        if let [only] = &self.0[..] {
            return command.query_async(&mut only.clone()).await.map_err(failed);
        }
        let ask = async |mut server: MultiplexedConnection| command.query_async::<Value>(&mut server).await;
        // With `FuturesUnordered`, the commands of several tasks would not share a write.
        let mut asked: Vec<_> = self.0.iter().cloned().map(ask).map(Box::pin).collect();
        for _ in 0..=self.0.len() / 2 {
            let (answer, _, others) = select_all(asked).await;
            answer.map_err(failed)?;
            asked = others;
        }
        Ok(())
    }
}

/// Parses an entry of `CLUSTER SLOTS`: a range of slots, and the host and port of its master.
fn read(range: Vec<Value>) -> Option<(RangeInclusive<u16>, Option<String>, u16)> {
    let [first, last, master, ..] = &range[..] else { return None };
    let number = |value: &Value| u16::from_redis_value(value.clone()).ok();
    let Value::Array(master) = master else { return None };
    let [host, port, ..] = &master[..] else { return None };
    let host = Option::<String>::from_redis_value(host.clone()).ok()?;
    Some((number(first)?..=number(last)?, host, number(port)?))
}

/// The configuration of the master, as the first sentinel that answers names it.
pub(super) async fn named(config: &SentinelConfig) -> Result<RedisConfig, Error> {
    let mut failure = failed("no sentinel is named");
    for sentinel in &config.sentinels {
        let asked = async {
            let mut connection = connect(sentinel).await?;
            let mut question = cmd("SENTINEL");
            question.arg("GET-MASTER-ADDR-BY-NAME").arg(&config.service);
            question.query_async::<(String, u16)>(&mut connection).await
        };
        match asked.await {
            Ok((host, port)) => return Ok(config.master.at(&host, port)),
            Err(error) => failure = failed(error),
        }
    }
    Err(failure)
}
