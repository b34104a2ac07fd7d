//! `fencepost run --schedule`: its flags, and the ending of a call that is not due.

use std::time::Duration;

use clap::Args;
use fencepost::{
    Efficiency, Error, Locks,
    clock::{BootClock, wall_unix_ms},
    scheduler::{DEFAULT_RETRY_PAUSE, MAX_ATTEMPTS, Schedule, Scheduled, SkipReason, Skipped},
};

use crate::{
    arguments::{Global, LeaseFlags, Wanted, check_retry_pause, values::span},
    output::{
        display,
        exit::{self, Ending},
    },
};

pub(super) const WAIT_TOO_SHORT: &str = "the time given by --wait ran out, so this host cannot take over if that run \
    fails; remove --wait, or make it longer than a run";
pub(super) const NOBODY_HAS_RUN: &str = "no host has run this tick; if that holder hangs, stop it, and set --max-hold";
/// Long enough for a restart or a failover of the store.
const CONNECT_WITHIN: Duration = Duration::from_secs(5 * 60);
/// How early a timer may fire, in milliseconds.
const EARLY_MS: u64 = 10_000;

#[derive(Debug, Args)]
pub(super) struct OnSchedule {
    /// Let only one host run the command at each scheduled time
    ///
    /// Use this when cron or another timer starts the same command on several hosts, and copy that timer's schedule,
    /// such as '0 3 * * *'. Repeat the flag if it has several. The flag is not a timer itself; `fencepost cron` is.
    ///
    /// Each scheduled time is called a tick. A call belongs to the latest tick, or to the next one if it is at most 10s
    /// early. If that needs no run any more, `fencepost` exits with --busy-code, and prints a message only on a
    /// terminal or with --verbose. Without --wait, it tries to connect for 5m, and waits for the lock until the next
    /// tick at most. If a busy lock keeps all hosts from running the tick, it exits with 79, whatever --busy-code says.
    #[arg(long, value_name = "CRON", conflicts_with_all = ["shared", "permits", "once_per", "retry_failed"])]
    schedule: Vec<String>,
    /// The time zone of --schedule, such as Europe/Berlin
    ///
    /// It must be the zone that your timer uses, so set it if that differs from the host's.
    ///
    /// [default: this host's zone]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// With --schedule, try a failed run up to N times in total
    ///
    /// If a run fails or its host dies, a host that is waiting takes over, since each call runs the command at most
    /// once. An attempt that was cut off may already have done its work, so use this only if the command is safe to
    /// repeat.
    ///
    /// [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_ATTEMPTS)))]
    attempts: Option<u32>,
    /// How long to wait before the next attempt
    ///
    /// Raise it if the usual cause of a failure takes a while to clear. The host holds the lock during the pause, so
    /// the pause counts towards --max-hold.
    ///
    /// [default: 10s]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    retry_pause: Option<Duration>,
    /// With --schedule, how late the timer may call
    ///
    /// A later call prints a warning, and the job counts as overdue. Raise it if your timer adds a random delay, or if
    /// starting a container takes long.
    ///
    /// [default: 5m, or half the job's interval if that is shorter]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    allowed_delay: Option<Duration>,
}

impl OnSchedule {
    /// Without quotes, the flag gets only the first time field, and the others look like names of locks.
    pub(super) fn lacks_quotes(&self, wanted: &Wanted) -> Option<String> {
        let is_one_field = |text: &String| !text.starts_with('@') && !text.contains(char::is_whitespace);
        (wanted.names.len() > 1 && self.schedule.iter().any(is_one_field))
            .then(|| "the schedule has only one time field; put it in quotes, as in --schedule '0 3 * * *'".into())
    }

    pub(super) fn refusal(&self, wanted: &Wanted, lease_flags: &LeaseFlags) -> Option<String> {
        // With `requires`, clap would name only the missing flag, and not the one that needs it.
        if !self.is_set() && self.attempts.is_some() {
            return Some(
                "--attempts counts the runs of one tick (one scheduled time), so it needs --schedule; add a schedule, \
                 or remove --attempts"
                    .into(),
            );
        }

        if !self.is_set() && self.allowed_delay.is_some() {
            return Some(
                "--allowed-delay limits how late a scheduled run may start, so it needs --schedule; add a schedule, or \
                 remove --allowed-delay".into(),
            );
        }
        if !self.is_set() && self.time_zone.is_some() {
            return Some("--time-zone applies only to --schedule; add a schedule, or remove --time-zone".into());
        }

        if self.attempts.is_none() && self.retry_pause.is_some() {
            return Some(
                "--retry-pause has no effect unless there are several attempts; add --attempts, or remove \
                 --retry-pause"
                    .into(),
            );
        }
        if let Err(error) = self.schedule() {
            return Some(error.to_string());
        }

        if self.attempts() > 1 && lease_flags.wait.is_some_and(|wait| wait.is_zero()) {
            return Some(
                "with --wait 0s, no host waits to take over a failed run; remove either --wait 0s or --attempts".into(),
            );
        }
        if let Err(refusal) = check_retry_pause(self.attempts(), self.retry_pause(), lease_flags.max_hold) {
            return Some(refusal);
        }
        wanted.about_one(self.is_set(), "--schedule")
    }

    pub(super) fn job(&self, locks: &Locks<Efficiency>, name: &str) -> Result<Option<Scheduled<Efficiency>>, Error> {
        let Some(schedule) = self.schedule()? else { return Ok(None) };
        let job = locks.on_schedule(name, schedule)?.attempts(self.attempts()).retry_pause(self.retry_pause());
        Ok(Some(self.allowed_delay.into_iter().fold(job, Scheduled::allowed_delay)))
    }

    pub(super) fn is_set(&self) -> bool {
        !self.schedule.is_empty()
    }

    /// Warns of all that makes hosts skip or repeat a tick without an error.
    pub(super) fn warn(&self, global: &Global) {
        let (Ok(Some(schedule)), true) = (self.schedule(), global.warns()) else { return };
        let now = wall_unix_ms(&BootClock);
        for warning in schedule.warnings(now).into_iter().chain(schedule.lateness(now, self.allowed_delay)) {
            exit::say(&format!("warning: {warning}"));
        }
    }

    /// How long a call tries to reach the store. The call for the next tick then takes its place.
    pub(super) fn time_to_connect(&self) -> Option<Duration> {
        // A call that is slightly early belongs to the coming tick.
        let now = wall_unix_ms(&BootClock);
        let next = self.schedule().ok()??.next_tick(now + EARLY_MS)?;
        Some(Duration::from_millis(next - now).min(CONNECT_WITHIN))
    }

    fn schedule(&self) -> Result<Option<Schedule>, Error> {
        if !self.is_set() {
            return Ok(None);
        }
        let expression = &self.schedule.join(";");
        self.time_zone
            .as_ref()
            .map_or_else(|| Schedule::local(expression), |zone| Schedule::new(expression, zone))
            .map(Some)
    }

    pub(super) fn attempts(&self) -> u32 {
        self.attempts.unwrap_or(1)
    }

    fn retry_pause(&self) -> Duration {
        self.retry_pause.unwrap_or(DEFAULT_RETRY_PAUSE)
    }

    pub(super) fn not_due(&self, skipped: &Skipped, busy_code: u8) -> Ending {
        let message = display::harmless(&format!("not due: {skipped}"));
        // A later tick that is not ours only shows that the schedule was changed.
        let next = self.schedule().ok().flatten().and_then(|schedule| schedule.next_tick(skipped.tick_unix_ms));
        let has_next_come = next.is_some_and(|next| next <= wall_unix_ms(&BootClock) + EARLY_MS);
        if skipped.reason == SkipReason::Superseded && has_next_come {
            return Ending::coded("not_due", exit::OVERDUE).saying(message); // the tick is lost
        }
        // With the exit code 0, silence would pass a failed tick off as a success.
        let usual = busy_code != 0 || skipped.reason != SkipReason::Failed;
        Ending { usual, ..Ending::coded("not_due", busy_code).saying(message) }
    }
}
