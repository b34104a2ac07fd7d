//! Finds the master that sentinels watch, and follows it after a failover. The protocol is described in
//! <https://redis.io/docs/latest/develop/reference/sentinel-clients/>.
//!
//! A client that trusts one sentinel can get the address of a master that was deposed long ago. So it asks all of them,
//! the latest failover counts, and the named server must confirm that it is a master.
//!
//! # Design
//!
//! **The client asks all sentinels at once.** The name with the latest failover's number wins, then the one that most
//! sentinels give, and the server must confirm by `ROLE` that it is the master. Rejected: trusting the first sentinel
//! that answers, as most clients do, since one that was cut off names a deposed master, which still calls itself
//! master; requiring a majority, since two sentinels under maintenance would stop every lock.
//!
//! **The client goes back to the master of an earlier failover only if most sentinels name it.** Rejected: never, since
//! sentinels that are set up anew count their failovers from zero.
//!
//! **Missing safety settings cause a warning, not a refusal.** The client warns at each new connection if most
//! sentinels are unreachable or the master has no `min-replicas-to-write`. Such a setting can disappear with any
//! failover, and then a refusal would stop every lock for a reason that a holder cannot repair. A user who wants grants
//! to depend on replicas sets `replicas=N`, which applies to every grant.

mod config;
mod report;
mod watch;

use std::sync::Arc;

use fencepost_core::{
    clock::Clock,
    error::{Applied, Error, ErrorKind},
    mutex::Mutex,
    store::BoxFuture,
};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use redis::{AsyncConnectionConfig, FromRedisValue, RedisError, Value, pipe};

pub use self::config::SentinelConfig;
pub(crate) use self::report::SentinelSettings;
use self::{
    report::{Report, Sentinel, ranked},
    watch::Watch,
};
use crate::{
    config::RedisConfig,
    connection::{Connection, link::Link, route::Route, server::Server},
    failure::{self, Failure, is_deposed},
    info,
};

/// The sentinels of one service, and the way to its master.
#[derive(Debug)]
pub(crate) struct Sentinels {
    pub(crate) service: String,
    sentinels: Vec<Sentinel>,
    /// Login and limits for the master.
    master: RedisConfig,
    /// Moves the connection to each new master.
    watch: Mutex<Option<Watch>>,
    /// The master of the last connection, with the certificates that it had.
    last_master: Mutex<Option<Arc<Server>>>,
    /// The last report that the client has accepted.
    latest: Mutex<Option<Report>>,
}

impl Sentinels {
    pub(crate) fn new(config: &SentinelConfig) -> Result<Self, Error> {
        let sentinels = config.sentinels.iter().map(Sentinel::new).collect::<Result<_, _>>()?;
        Ok(Self {
            service: config.service.clone(),
            sentinels,
            master: config.master.clone(),
            watch: Mutex::default(),
            last_master: Mutex::default(),
            latest: Mutex::default(),
        })
    }

    /// Moves `connection` to each new master from now on.
    pub(crate) fn watch(&self, connection: &Arc<Connection>, clock: &Arc<dyn Clock>) {
        let watch = Watch::start(&self.sentinels, &self.service, connection, clock);
        *self.watch.lock() = Some(watch);
    }

    pub(crate) fn close(&self) {
        self.watch.lock().take();
    }

    /// Asks every sentinel for its settings.
    pub(crate) async fn settings(&self) -> Vec<Result<SentinelSettings, Failure>> {
        join_all(self.sentinels.iter().map(|sentinel| sentinel.settings(&self.service))).await
    }

    /// Asks every sentinel for the master, and stops waiting once most of them agree.
    async fn reports(&self) -> Vec<(&Sentinel, Result<Report, Failure>)> {
        let asked = self.sentinels.iter();
        let asked = asked.map(|sentinel| async move { (sentinel, sentinel.report(&self.service).await) });
        let mut answers: FuturesUnordered<_> = asked.collect();
        let mut reports: Vec<(_, Result<Report, _>)> = Vec::new();
        while let Some(answer) = answers.next().await {
            reports.push(answer);
            let masters = || reports.iter().filter_map(|(_, report)| report.as_ref().ok());
            let agree = |report| masters().filter(|other| *other == report).count();
            if masters().any(|report| agree(report) * 2 > self.sentinels.len()) {
                break;
            }
        }
        reports
    }

    /// Fails if only a minority of the sentinels name this master, and the client knows its successor.
    fn accept(&self, report: &Report, named_by: usize) -> Result<(), Failure> {
        let mut latest = self.latest.lock();
        match &*latest {
            Some(known) if named_by * 2 <= self.sentinels.len() && report.is_before(known) => {
                if report.names_master_of(known) {
                    return Ok(());
                }
                let message =
                    format!("the sentinels that answer name the master {report}, but this client has seen {known}");
                Err(Failure::unavailable(message).advise("bring most of the sentinels back"))
            }
            _ => {
                *latest = Some(report.clone());
                Ok(())
            }
        }
    }

    /// Connects to a server that a sentinel named, and fails unless it says that it is the master.
    async fn connect_to_master(
        &self,
        report: &Report,
        settings: &AsyncConnectionConfig,
    ) -> Result<(Link, Arc<Server>), Failure> {
        let at = self.master.at(&report.host, report.port);
        // Opening the store read the certificates. Since then, a file may have gone, or have been renewed before the
        // others.
        let server = Server::new(&at).map(Arc::new).or_else(|error| {
            let last = self.last_master.lock().clone().filter(|last| last.address == at.address());
            last.ok_or_else(|| Failure::unavailable(error.to_string()))
        })?;
        let mut connection = server.connect(settings).await?;
        let mut questions = pipe();
        questions.cmd("ROLE").cmd("INFO").arg("replication");

        let asked = redis::aio::ConnectionLike::req_packed_commands(&mut connection, &questions, 0, questions.len());
        let answers = match tokio::time::timeout(at.timeout, asked).await {
            Ok(Ok(answers)) => answers,
            Ok(Err(error)) => return Err(server.why_failed(&error).await),
            Err(_) => return Err(failure::timeout(at.timeout)),
        };
        let replication = answers.get(1).and_then(|info| String::from_redis_value(info.clone()).ok());
        let role = match (answers.first(), &replication) {
            (Some(Value::Array(role)), _) => role.first().and_then(|role| String::from_redis_value(role.clone()).ok()),
            (_, Some(info)) => info::field(info, "role").map(str::to_owned),
            // An error such as BUSY. `ERR` means that the command was renamed.
            (Some(Value::ServerError(error)), None) if !matches!(error.code(), "NOPERM" | "ERR") => {
                return Err(failure::answered(&error.clone().into()).not_applied());
            }
            _ => {
                return Err(Failure::new(
                    ErrorKind::PermissionDenied,
                    Applied::No,
                    "the Redis ACL allows neither ROLE nor INFO, so the client cannot check whether this server is \
                     still the master",
                )
                .advise("allow `role`"));
            }
        };

        if role.as_deref() != Some("master") {
            let Report { host, port, .. } = report;
            let message = format!("the sentinels name {host}:{port} as the master, but it says that it is not");
            return Err(Failure::unavailable(message));
        }
        if let Some(finding) = replication.and_then(|info| info::grants_without_replicas(&info)) {
            tracing::warn!(master = %server.address, service = %self.service, "{finding}");
        }
        *self.last_master.lock() = Some(server.clone());
        Ok((connection, server))
    }

    /// Why there is no connection: what each sentinel answered, or how each master that they named failed.
    fn no_master(&self, reports: &[(&Sentinel, Result<Report, Failure>)], tried: Vec<Failure>) -> Failure {
        let service = &self.service;
        let kinds = || reports.iter().filter_map(|(_, report)| report.as_ref().err().map(|failure| failure.kind));

        if tried.is_empty() {
            let each = reports.iter().filter_map(|(_, report)| Some(report.as_ref().err()?.message()));
            let message = format!(
                "no sentinel names a master for the service {service:?}: {}",
                each.collect::<Vec<_>>().join("; ")
            );

            // If one of them is merely out of reach, a later try can help.
            let kind = kinds().find(|kind| *kind == ErrorKind::Unavailable).or_else(|| kinds().next());
            let failure = Failure::new(kind.unwrap_or(ErrorKind::Unavailable), Applied::No, message);
            if failure.kind != ErrorKind::Misconfigured {
                return failure;
            }

            let mut refusals = reports.iter().filter_map(|(_, report)| report.as_ref().err());
            return match refusals.find(|refusal| refusal.kind == failure.kind && refusal.advice().is_some()) {
                Some(refusal) => failure.advise_as(refusal),
                None => {
                    failure.advise("write redis+sentinel://SENTINEL,…/SERVICE, with the name from `sentinel monitor`")
                }
            };
        }

        let kind = tried[0].kind;
        let tried: Vec<_> = tried.iter().map(Failure::message).collect();
        let message = format!(
            "the client cannot use the master that the sentinels name for the service {service:?}: {}",
            tried.join("; ")
        );
        Failure::new(kind, Applied::No, message)
    }
}

impl Route for Arc<Sentinels> {
    fn connect<'a>(
        &'a self,
        settings: &'a AsyncConnectionConfig,
    ) -> BoxFuture<'a, Result<(Link, Arc<Server>), Failure>> {
        Box::pin(async move {
            let reports = self.reports().await;
            let candidates = ranked(reports.iter().filter_map(|(_, report)| report.as_ref().ok()));
            if candidates.len() > 1 {
                let each = reports
                    .iter()
                    .filter_map(|(s, report)| Some(format!("{} says {}", s.server.address, report.as_ref().ok()?)));
                tracing::warn!(service = %self.service, "the sentinels disagree: {}", each.collect::<Vec<_>>().join(", "));
            }

            let replies = reports.iter().filter(|(_, report)| report.is_ok()).count();
            if replies > 0 && replies * 2 <= self.sentinels.len() {
                let reasons = reports.iter().filter_map(|(_, report)| Some(report.as_ref().err()?.message()));
                tracing::warn!(
                    service = %self.service,
                    "only {replies} of {} sentinels name the master ({}): the others may have made a failover, and the \
                     client may use an old master",
                    self.sentinels.len(), reasons.collect::<Vec<_>>().join("; ")
                );
            }

            let mut tried = Vec::new();
            // A deposed master that is cut off still calls itself master, so it must not stand in for its successor.
            for (report, rank) in candidates.iter().take_while(|(_, rank)| *rank == candidates[0].1) {
                self.accept(report, rank.sentinels)?;
                match self.connect_to_master(report, settings).await {
                    Ok(found) => return Ok(found),
                    Err(failure) => tried.push(failure),
                }
            }
            Err(self.no_master(&reports, tried))
        })
    }

    fn destination(&self) -> String {
        format!("the master of the service {:?}", self.service)
    }

    fn leads_elsewhere(&self, refusal: &RedisError) -> Option<Failure> {
        is_deposed(refusal)
            .then(|| Failure::unavailable(format!("the master of the service {:?} is being replaced", self.service)))
    }
}
