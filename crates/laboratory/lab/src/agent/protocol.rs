//! The lines that the laboratory and a client process exchange.

use std::{fmt, io::Write, net::SocketAddr};

use fencepost_history::{Event, Holding, What};
use serde::{Deserialize, Serialize};

use crate::time::now;

/// The label of a claim with the name that its grant has in the history.
pub(crate) const LABEL: &str = "grant";

/// If a process has this environment variable, the other clients count as on its host. Only then can they see that it
/// has ended.
pub(crate) const SAME_HOST: &str = "FENCEPOST_LAB_SAME_HOST";

/// An order to the process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// Its number, which [`Message::Done`] repeats.
    pub order: u64,
    /// The task.
    #[serde(flatten)]
    pub task: Task,
}

/// The task of an order.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
#[allow(missing_docs)] // the fields say it
pub enum Task {
    /// Acquire a lock. Without a limit, wait as long as it takes.
    Acquire {
        lock: String,
        grant: String,
        ttl_ms: u64,
        wait_ms: Option<u64>,
        renews: bool,
        #[serde(default)]
        holding: Holding,
    },
    /// Check whether the lease lasts.
    Check { grant: String },
    /// Release the lock.
    Release { grant: String },
    /// Advance the fence at the resource, and read.
    Read { grant: String, resource: SocketAddr },
    /// Write a new version of the value that was read, without checking the lease again.
    Write { grant: String, resource: SocketAddr },
}

/// The outcome of an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// Success: granted, held, released or accepted.
    Yes,
    /// A negative outcome: busy, lost or rejected.
    No,
    /// It failed, or the outcome is unknown.
    Failed,
}

impl From<bool> for Outcome {
    fn from(success: bool) -> Self {
        if success { Outcome::Yes } else { Outcome::No }
    }
}

/// A line that the process writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
#[allow(missing_docs)] // the fields say it
pub enum Message {
    /// An event for the history.
    Event(Event),
    /// An order is done.
    Done { order: u64, came: Outcome, why: String },
    /// The process is ready for orders.
    Ready { ready: bool },
}

/// The configuration of a client process.
#[derive(Clone, Serialize, Deserialize)]
pub struct Role {
    /// Its name in the history.
    pub name: String,
    /// Its implementation.
    pub client: Client,
    /// The store's URL.
    pub url: String,
    /// The speed of its clock, in percent.
    #[serde(default = "Role::right_pace")]
    pub pace: u32,
}

/// Omits the URL, which can have a password.
impl fmt::Debug for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Role").field("name", &self.name).field("client", &self.client).finish_non_exhaustive()
    }
}

impl Role {
    fn right_pace() -> u32 {
        100
    }
}

/// A client of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Client {
    /// This library.
    Library,
    /// The usual first attempt: `SET NX PX` to acquire, `DEL` to release, and no check of the time. The same on other
    /// stores.
    Naive,
    /// The naive client, but it compares its TTL with `CLOCK_MONOTONIC`, as most timers do.
    Monotonic,
    /// The naive client with a fence from `INCR` on the same server. It looks up the master only once.
    Counter,
    /// `pg_try_advisory_lock`, also through a pool or on a standby.
    Advisory,
    /// redis-py's `Lock`, in a Python process.
    RedisPy,
    /// kazoo's `Lock`, in a Python process.
    Kazoo,
    /// `etcdctl lock`, started by a Python process.
    Etcdctl,
    /// This library with fences from the store's clock, `?fence=clock`.
    Fenced,
}

/// Writes an event that happened just now.
pub(super) fn record(by: &str, what: What) {
    record_at(now(), by, what);
}

pub(super) fn record_at(at: u64, by: &str, what: What) {
    say(&Message::Event(Event { at, by: by.to_owned(), what }));
}

pub(super) fn done(order: u64, came: Outcome, why: impl Into<String>) {
    say(&Message::Done { order, came, why: why.into() });
}

pub(super) fn say(message: &Message) {
    let mut line = serde_json::to_vec(message).expect("a line as JSON");
    line.push(b'\n');
    // One write for each line, so that lines do not mix. If it fails, the laboratory has ended.
    if std::io::stdout().lock().write_all(&line).is_err() {
        std::process::exit(0);
    }
}
