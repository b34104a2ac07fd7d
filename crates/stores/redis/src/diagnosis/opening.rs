//! What the client checks when it opens a store. It refuses servers that cannot keep locks, and finds the risks of
//! those that are known to break them.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    diagnosis::{Finding, Severity},
    error::{Applied, ErrorKind},
    exchange::Trail,
};
use futures_util::future::join_all;
use redis::{FromRedisValue, Value, pipe};

use super::server;
use crate::{
    client::Client,
    connection::{
        Connection,
        request::{Delivery, text},
    },
    failure::{self, Cause, Failure},
    info, scripts,
};

/// The limit for an optional request. The store also works without its reply.
const OPTIONAL_TIMEOUT: Duration = Duration::from_millis(500);

/// What the masters have said about themselves.
#[derive(Default)]
pub(crate) struct Survey {
    /// A finding for each master that evicts keys.
    pub(crate) evictions: Vec<Finding>,
    /// Whether a master only speaks the protocol of Redis, and is built from other code.
    has_look_alike: bool,
}

impl Survey {
    fn of(info: &str) -> Self {
        Self {
            evictions: [server::eviction(info)].into_iter().filter(Finding::is_problem).collect(),
            has_look_alike: info::field(info, "redis_build_id").is_none(), // Valkey has this field too
        }
    }

    /// The reasons why these servers are known to break locks. Only a look-alike costs another request.
    pub(crate) async fn risks(mut self, client: &Client) -> Result<Vec<Finding>, Failure> {
        if self.has_look_alike && overwrites_hashes(client).await? {
            let risk = Finding::ok("incompatible", "`SET NX` overwrites a key of another type, unlike in Redis")
                .matters(Severity::Risk, "a writer gets a lock that readers hold")
                .change("use Redis or Valkey");
            self.evictions.push(risk);
        }
        Ok(self.evictions)
    }
}

/// Kvrocks does that. A server that refuses the script gets the benefit of the doubt, but not one that is
/// only slow.
async fn overwrites_hashes(client: &Client) -> Result<bool, Failure> {
    let keys = [client.keys.probe()];
    let reply =
        client.servers.call(&scripts::PROBE_TYPES, &keys, &[""; 0], Delivery::Repeatable, &Trail::default()).await;
    match reply {
        Err(unanswered) if unanswered.kind == ErrorKind::Unavailable && unanswered.applied == Applied::Unknown => {
            Err(unanswered)
        }
        reply => Ok(reply.is_ok_and(|reply| text(&reply.value) == Some("overwrites"))),
    }
}

/// Checks a single server, or the master behind sentinels.
pub(crate) async fn check_server(connection: &Connection) -> Result<Survey, Failure> {
    let mut questions = pipe();
    questions.cmd("PING").cmd("INFO");
    let answers = connection.read(&questions).await?;
    if let Some(Value::ServerError(error)) = answers.first() {
        let failure = failure::answered(&error.clone().into());
        // Locks do not need PING. A server that cannot save refuses it, and still shows its locks.
        if !matches!(error.code(), "NOPERM" | "MISCONF") && failure.cause != Cause::UnknownCommand {
            return Err(failure);
        }
    }

    // Without the permission for INFO, the first claim reports what is wrong with the server.
    let info = answers.into_iter().nth(1).and_then(|answer| String::from_redis_value(answer).ok());
    let Some(info) = info else { return Ok(Survey::default()) };
    match info::mode(&info) {
        Some("cluster") => return Err(failure::node_of_a_cluster()),
        Some("sentinel") => {
            return Err(Failure::misconfigured("this server is a Redis Sentinel, which stores no locks")
                .advise("write redis+sentinel://SENTINEL,…/SERVICE"));
        }
        _ => {}
    }

    if info::field(&info, "role") == Some("master") {
        connection.note_master();
    }
    if info::field(&info, "slave_read_only") == Some("0") {
        return Err(Failure::misconfigured(
            "this Redis is a replica that takes writes, so it would grant locks that its master grants too",
        )
        .advise("name the master in the URL, or set `replica-read-only yes`"));
    }

    if let Some(replica) = server::role(&info) {
        tracing::warn!("{replica}");
    }
    Ok(Survey::of(&info))
}

/// Checks the masters of a cluster. One that does not answer causes only a warning, since the others serve their locks.
pub(crate) async fn check_masters(masters: Vec<Arc<Connection>>) -> Survey {
    let infos = join_all(masters.iter().map(|master| info_of(master))).await;
    let mut all = Survey::default();
    for (master, info) in masters.iter().zip(infos) {
        let Survey { evictions, has_look_alike } = info.as_deref().map(Survey::of).unwrap_or_default();
        all.evictions.extend(evictions.into_iter().map(|eviction| eviction.on(master.destination())));
        all.has_look_alike |= has_look_alike;
    }
    all
}

async fn info_of(master: &Connection) -> Option<String> {
    let answered = tokio::time::timeout(OPTIONAL_TIMEOUT, master.read(pipe().cmd("INFO"))).await;
    match answered.unwrap_or_else(|_| Err(failure::timeout(OPTIONAL_TIMEOUT))) {
        Ok(answers) => String::from_redis_value(answers.into_iter().next()?).ok(),
        Err(failure) => {
            tracing::warn!(master = %master.destination(), "{}", server::unreachable(&failure));
            None
        }
    }
}
