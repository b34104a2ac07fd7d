//! Hosts that disagree about a job: one of them refuses it because of its time zone, or two crontabs share it.
//!
//! The hosts leave notes in the job's record, from which [`Job::conflict`] raises the alarm. Each note expires soon
//! after its host's next tick, so that a host that is gone leaves no lasting alarm.

use fencepost_core::{
    clock::wall_unix_ms,
    error::{Error, ErrorKind, Operation},
    name::LockName,
};
use serde::{Deserialize, Serialize};

use super::{Job, Jobs};
use crate::{calendar::Schedule, cell::Edit};

/// For how long after the refused tick the alarm lasts. The manual's monitor alerts after 15 minutes.
const ALARM_MS: u64 = 20 * 60_000;

/// The note of the last host that has refused the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Refusal {
    host: String,
    /// The zone that the host has implied.
    time_zone: String,
    at_unix_ms: u64,
    until_unix_ms: u64,
}

/// For the timers and the service: whether `error` says that this host refuses the job because of its time zone.
#[doc(hidden)]
pub fn is_refusal(error: &Error) -> bool {
    error.kind() == ErrorKind::Mismatch && error.operation() == Operation::Parse
}

impl Jobs {
    /// Fails if the zone of `schedule` is only implied, and gives it other ticks than the zone of `job`.
    pub(crate) async fn check_zone(&self, job: &Job, schedule: &Schedule, now_unix_ms: u64) -> Result<(), Error> {
        if !schedule.is_zone_implied() {
            return Ok(());
        }
        let Some(zone) = job.clone().zone_with_other_ticks(schedule, now_unix_ms) else { return Ok(()) };

        let name = LockName::new(&job.name)?;
        let refusal = Refusal {
            host: self.client.claimant.host.clone(),
            time_zone: schedule.time_zone().to_owned(),
            at_unix_ms: now_unix_ms,
            until_unix_ms: schedule.next_tick(now_unix_ms).unwrap_or(now_unix_ms) + ALARM_MS,
        };
        if job.refusal.as_ref().is_none_or(|known| known.until_unix_ms + ALARM_MS / 2 < refusal.until_unix_ms) {
            self.try_to_save(&name, self.set_refusal(&name, Some(refusal))).await;
        }

        let message = format!(
            "the job runs in the time zone {zone}, but this host names no zone and is in {}, where the schedule has \
             other ticks, so it does not run the job",
            schedule.time_zone()
        );
        Err(Error::new(ErrorKind::Mismatch, Operation::Parse, message).not_applied().on_lock(&name).advise(format!(
            "name the zone that you mean, with the line CRON_TZ={zone} in a crontab, with --time-zone {zone}, or with \
             the job's option time_zone or timeZone"
        )))
    }

    /// For `fencepost cron`: whether a timer with this schedule would refuse the job now. It writes nothing.
    #[doc(hidden)]
    pub async fn would_refuse(&self, name: &LockName, schedule: &Schedule) -> Result<bool, Error> {
        if !schedule.is_zone_implied() {
            return Ok(false);
        }
        let job = self.record::<Job>(name)?.read().await?;
        Ok(job.and_then(|job| job.zone_with_other_ticks(schedule, wall_unix_ms(&*self.client.clock))).is_some())
    }

    /// For the service: a client that names its zone has started, which ends the alarm about an earlier refusal.
    #[doc(hidden)]
    pub async fn end_refusal(&self, name: &LockName) -> Result<(), Error> {
        self.set_refusal(name, None).await
    }

    async fn set_refusal(&self, name: &LockName, refusal: Option<Refusal>) -> Result<(), Error> {
        let set = |job: Option<Job>| {
            let job = job.filter(|job| job.refusal != refusal);
            job.map_or(Edit::Leave, |job| Edit::Write(Job { refusal: refusal.clone(), ..job }))
        };
        self.record(name)?.update(set).await?.settled("the record of the job")
    }
}

impl Job {
    /// Describes how the job's hosts disagree and what to do about it, if it has [`Conflict`](super::Problem::Conflict)
    /// at `now_unix_ms`.
    pub fn conflict(&self, now_unix_ms: u64) -> Option<String> {
        let refusal = self.refusal.as_ref().filter(|refusal| now_unix_ms < refusal.until_unix_ms);
        let refused = refusal.map(|Refusal { host, time_zone, .. }| {
            format!(
                "a process on {host} refuses the job, because its time zone is only implied, and {time_zone} gives \
                 other ticks than the job's zone; name the zone on every host"
            )
        });
        refused.or_else(|| self.shared_by_crontabs(now_unix_ms))
    }

    /// The job's zone, if `schedule` has other ticks there than in its own.
    fn zone_with_other_ticks(mut self, schedule: &Schedule, now_unix_ms: u64) -> Option<String> {
        self.choose_schedule(now_unix_ms);
        self.time_zone.filter(|zone| schedule.has_other_ticks_in(zone, now_unix_ms))
    }

    /// Ends the alarm about a refusal if a timer that names its zone has started since. A host that still refuses the
    /// job raises it again.
    pub(super) fn end_refusal(&mut self, schedule: &Schedule, started_unix_ms: u64) {
        self.refusal.take_if(|refusal| !schedule.is_zone_implied() && refusal.at_unix_ms <= started_unix_ms);
    }
}
