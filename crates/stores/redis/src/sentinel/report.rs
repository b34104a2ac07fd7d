//! One sentinel: how to ask it, and what it reports of the master.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use fencepost_core::error::Error;
use redis::{AsyncConnectionConfig, FromRedisValue, Value, cmd, pipe};

use crate::{
    config::RedisConfig,
    connection::server::Server,
    failure::{self, Failure},
};

/// One sentinel, and how to ask it.
#[derive(Clone, Debug)]
pub(super) struct Sentinel {
    pub(super) server: Arc<Server>,
    settings: AsyncConnectionConfig,
    pub(super) config: RedisConfig,
}

impl Sentinel {
    pub(super) fn new(config: &RedisConfig) -> Result<Self, Error> {
        let settings = AsyncConnectionConfig::new().set_response_timeout(Some(config.timeout));
        Ok(Self { server: Arc::new(Server::new(config)?), settings, config: config.clone() })
    }

    /// Asks for the master. The address comes from one command and the failover's number from another, since only the
    /// first one shows a failover that is about to end.
    pub(super) async fn report(&self, service: &str) -> Result<Report, Failure> {
        let asked = async {
            let mut connection = self.server.connect(&self.settings).await?;
            let mut questions = pipe();
            questions.cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(service);
            questions.cmd("SENTINEL").arg("MASTER").arg(service).ignore_errors();
            match questions.query_async::<Vec<Value>>(&mut connection).await {
                Ok(answers) => Report::read(answers, &self.server.address, service),
                Err(error) => Err(self.server.why_failed(&error).await),
            }
        };
        tokio::time::timeout(self.config.connect_timeout, asked).await.unwrap_or_else(|_| Err(self.no_answer()))
    }

    /// Asks the sentinel for its settings.
    pub(super) async fn settings(&self, service: &str) -> Result<SentinelSettings, Failure> {
        let asked = async {
            let mut connection = self.server.connect(&self.settings).await?;
            let question = cmd("SENTINEL").arg("MASTER").arg(service).to_owned();
            match question.query_async::<Value>(&mut connection).await {
                Ok(answer) => SentinelSettings::read(answer).ok_or_else(failure::unexpected_answer),
                Err(error) => Err(self.server.why_failed(&error).await),
            }
        };
        let asked = tokio::time::timeout(self.config.connect_timeout, asked).await;
        asked.unwrap_or_else(|_| Err(self.no_answer())).map_err(|failure| failure.at(&self.server.address))
    }

    pub(super) fn no_answer(&self) -> Failure {
        let message = format!("{} did not answer within {:?}", self.server.address, self.config.connect_timeout);
        Failure::unavailable(message)
    }
}

/// How one sentinel watches the master.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentinelSettings {
    /// The sentinels that it knows, itself included.
    pub(crate) sentinels: u32,
    pub(crate) quorum: u32,
    pub(crate) down_after: Duration,
}

impl SentinelSettings {
    /// Reads the answer to `SENTINEL MASTER`. `None` if it lacks a setting.
    fn read(answer: Value) -> Option<Self> {
        let master = HashMap::<String, String>::from_redis_value(answer).ok()?;
        let number = |name| master.get(name)?.parse::<u32>().ok();
        Some(Self {
            sentinels: number("num-other-sentinels")? + 1,
            quorum: number("quorum")?,
            down_after: Duration::from_millis(number("down-after-milliseconds")?.into()),
        })
    }
}

/// The master that one sentinel names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Report {
    pub(super) host: String,
    pub(super) port: u16,
    /// The number of the failover that made it the master; 0 if the sentinel does not say.
    epoch: u64,
    /// The sentinel is making a failover, which is not yet in the number.
    switching: bool,
}

impl Report {
    /// Whether `other` comes from a later failover.
    pub(super) fn is_before(&self, other: &Self) -> bool {
        (self.epoch, self.switching) < (other.epoch, other.switching)
    }

    pub(super) fn names_master_of(&self, other: &Self) -> bool {
        self.host == other.host && self.port == other.port
    }

    pub(super) fn read(answers: Vec<Value>, sentinel: &str, service: &str) -> Result<Self, Failure> {
        let [address, master] = <[Value; 2]>::try_from(answers).map_err(|_| failure::unexpected_answer())?;
        let (host, port) = match address {
            Value::Nil => {
                let message = format!("the sentinel {sentinel} does not know the service {service:?}");
                return Err(Failure::misconfigured(message));
            }
            Value::ServerError(error) if error.details().is_some_and(|text| text.contains("unknown command")) => {
                return Err(Failure::misconfigured(format!("{sentinel} is not a sentinel")));
            }
            Value::ServerError(error) => return Err(failure::answered(&error.into())),
            address => <(String, u16)>::from_redis_value(address).map_err(|_| failure::unexpected_answer())?,
        };

        // A user without the permission for `SENTINEL MASTER` gets an error. Then the address alone counts.
        let master = HashMap::<String, String>::from_redis_value(master).unwrap_or_default();
        let epoch = master.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
        let switching = master.get("port").is_some_and(|known| *known != port.to_string())
            || master.get("ip").is_some_and(|known| *known != host);
        Ok(Self { host, port, epoch, switching })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} since failover {}", self.host, self.port, self.epoch)
    }
}

/// How credible it is that a server is the master: the latest failover counts, then the number of sentinels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    epoch: u64,
    switching: bool,
    pub(super) sentinels: usize,
}

/// One report for each master that is named, the most credible first.
pub(super) fn ranked<'a>(reports: impl Iterator<Item = &'a Report>) -> Vec<(&'a Report, Rank)> {
    let mut named: HashMap<(&str, u16), (&Report, usize)> = HashMap::new();
    for report in reports {
        let (best, count) = named.entry((&report.host, report.port)).or_insert((report, 0));
        *count += 1;
        if (report.epoch, report.switching) > (best.epoch, best.switching) {
            *best = report;
        }
    }
    let rank = |report: &Report, sentinels| Rank { epoch: report.epoch, switching: report.switching, sentinels };
    let mut named: Vec<_> = named.into_values().map(|(report, count)| (report, rank(report, count))).collect();
    named.sort_by_key(|(_, rank)| std::cmp::Reverse(*rank));
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(port: u16, epoch: u64, switching: bool) -> Report {
        Report { host: "h".to_owned(), port, epoch, switching }
    }

    #[test]
    fn the_latest_failover_counts_then_the_majority() {
        let first = |reports: &[Report]| ranked(reports.iter())[0].0.port;
        assert_eq!(first(&[report(1, 4, false), report(1, 4, false), report(2, 5, false)]), 2);
        assert_eq!(first(&[report(1, 4, false), report(1, 4, false), report(2, 4, true)]), 2);
        assert_eq!(first(&[report(1, 0, false), report(2, 0, false), report(2, 0, false)]), 2);
        assert_eq!(ranked([report(1, 4, false), report(1, 4, false)].iter()).len(), 1);
        assert_eq!(ranked([].iter()), []);
    }
}
