//! The settings of a job.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    claim::Claimant,
    clock::instant,
    error::{Error, ErrorKind, Operation},
    limits::Wait,
    name::LockName,
};

use crate::{
    calendar::Schedule,
    cell::Cell,
    client::Client,
    grant_id::GrantId,
    jobs::tick_log::{AttemptNumber, Entry, TickLog},
};

/// The settings that all calls of a job share.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) client: Arc<Client>,
    pub(super) name: LockName,
    pub(super) tick_log: Cell<TickLog>,
    pub(super) schedule: Schedule,
    pub(super) attempts: u32,
    pub(super) retry_pause: Duration,
    pub(super) allowed_delay: Option<Duration>,
    /// `None` waits until the next tick.
    pub(super) wait: Option<Wait>,
}

impl Settings {
    /// An attempt that begins, for the tick log.
    pub(super) fn entry(&self, tick_unix_ms: u64, attempt: AttemptNumber, by: Claimant, grant: GrantId) -> Entry {
        Entry {
            tick_unix_ms,
            attempt: attempt.counted,
            attempts: Some(self.attempts),
            stops: (self.attempts > 1).then_some(attempt.stops),
            schedule: self.schedule.expression().to_owned(),
            time_zone: self.schedule.time_zone().to_owned(),
            by: Claimant { labels: Vec::new(), ..by },
            grant,
            end: None,
            serial: None,
        }
    }

    /// The latest tick and the next one. Before the first tick since 1970, the latest is 0.
    pub(super) fn ticks_around(&self, unix_ms: u64) -> Result<(u64, u64), Error> {
        let next = self.schedule.next_tick(unix_ms).ok_or_else(|| wrong_clock(unix_ms))?;
        Ok((self.schedule.latest_tick(unix_ms).unwrap_or(0), next))
    }
}

pub(super) fn wrong_clock(now_unix_ms: u64) -> Error {
    let message = format!("the schedule has no tick at {}; set this host's clock", instant(now_unix_ms));
    Error::new(ErrorKind::Misconfigured, Operation::Parse, message).not_applied()
}
