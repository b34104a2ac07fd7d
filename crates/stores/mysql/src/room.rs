//! Whether the server has room for a client's second connection.
//!
//! # Design
//!
//! **A second connection must not keep another client out.** It only speeds up a wait or explains an error. So the
//! client does without it while half of the server's connections are in use, and for some time after it has lost its
//! first one. The server has then restarted, as a rule, and seems empty only until the holders are back.

use std::time::Duration;

use fencepost_core::{clock::Moment, mutex::Mutex};

use crate::{
    failure::Failure,
    receipt::{Answer, column},
};

/// Each holder with the default TTL renews, and so connects, within this time.
const AFTER_OUTAGE: Duration = Duration::from_secs(10);
/// How long a count holds that found the server crowded.
const AFTER_CROWD: Duration = Duration::from_secs(5);

/// The time from which the client may open a second connection.
#[derive(Debug, Default)]
pub(crate) struct Room(Mutex<Moment>);

impl Room {
    pub(crate) fn note_outage(&self, now: Moment) {
        self.close_until(now.after(AFTER_OUTAGE));
    }

    pub(crate) fn note_count(&self, count: Connections, now: Moment) {
        if count.used > count.allowed / 2 {
            self.close_until(now.after(AFTER_CROWD));
        }
    }

    pub(crate) fn check(&self, now: Moment) -> Result<(), Failure> {
        if now < *self.0.lock() {
            return Err(Failure::unavailable("the server is crowded, or has just come back"));
        }
        Ok(())
    }

    fn close_until(&self, end: Moment) {
        let mut until = self.0.lock();
        *until = end.max(*until);
    }
}

/// The connections of the whole server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connections {
    pub(crate) used: u64,
    pub(crate) allowed: u64,
}

impl Connections {
    pub(crate) const USED: &str = "SHOW GLOBAL STATUS LIKE 'Threads_connected'";
    pub(crate) const ALLOWED: &str = "SELECT @@global.max_connections";

    /// Reads the answers to the two queries.
    pub(crate) fn of(used: Answer, allowed: Answer) -> Result<Self, Failure> {
        Ok(Self { used: column(&used.only_row()?, 1)?, allowed: column(&allowed.only_row()?, 0)? })
    }
}
