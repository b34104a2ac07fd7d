//! The options of a crontab's jobs: flags set their defaults, and a comment sets those of the next line.

use std::time::Duration;

use clap::{Args, Parser};
use fencepost::{LockName, Ttl, claim::Mode, scheduler::MAX_ATTEMPTS};

use crate::arguments::{
    secrets::without_secrets,
    values::{name, positive_span, span, ttl},
};

#[derive(Clone, Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Options of each job")]
pub(super) struct Options {
    /// After a run has failed or vanished, any host repeats it, up to N runs of a tick in all [default: 1]
    ///
    /// A run that vanished may have done its work, so the job must be safe to repeat.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_ATTEMPTS)))]
    pub(super) attempts: Option<u32>,
    /// The time between two attempts; it counts for --max-hold [default: 10s]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(super) retry_pause: Option<Duration>,
    /// Start each tick also while earlier runs go on, up to N runs at once on each host [default: 1; without N: 60]
    ///
    /// Each tick still runs once on all hosts together. The job has one attempt. N is at most 100.
    #[arg(long, value_name = "N", num_args = 0..=1, require_equals = true, default_missing_value = "60")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(super) overlap: Option<u8>,
    /// Stop a run after this time
    #[arg(long, value_name = "SPAN", value_parser = positive_span)]
    pub(super) max_hold: Option<Duration>,
    /// How late a run may start before the job counts as overdue [default: 5m, or half the time between two ticks]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(super) allowed_delay: Option<Duration>,
    /// The time zone of the schedule, such as Europe/Berlin [default: the file's CRON_TZ, or else this host's]
    #[arg(long, value_name = "ZONE")]
    pub(super) time_zone: Option<String>,
    /// How long a job's lock stays held if its host dies; a longer outage of the store stops a run
    /// [default: the time between two ticks, from 30s to 5m; with --attempts: 30s]
    #[arg(long, value_name = "SPAN", value_parser = ttl)]
    pub(super) ttl: Option<Ttl>,
    /// The time between TERM and KILL [default: 5s, or a sixth of --ttl, at most 10s]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(super) grace: Option<Duration>,
    /// Keep the last 20 lines of a failed run's stderr in the store, for `fencepost jobs`; =false turns it off again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) keep_stderr: Option<bool>,
    /// Pass the job's output on without its name before each line; =false turns it off again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) no_prefix: Option<bool>,
    /// Allow six time fields, of which the first is the second
    #[arg(long)]
    pub(super) seconds: bool,
}

/// The text after `# fencepost:`.
#[derive(Debug, Default, Parser)]
#[command(no_binary_name = true, disable_help_flag = true)]
pub(super) struct Comment {
    #[arg(long, value_parser = name)]
    pub(super) name: Option<LockName>,
    #[command(flatten)]
    pub(super) options: Options,
}

impl Options {
    /// These options, and `defaults` for those that are not set.
    pub(super) fn or(self, defaults: Self) -> Self {
        Self {
            attempts: self.attempts.or(defaults.attempts),
            retry_pause: self.retry_pause.or(defaults.retry_pause),
            overlap: self.overlap.or(defaults.overlap),
            max_hold: self.max_hold.or(defaults.max_hold),
            allowed_delay: self.allowed_delay.or(defaults.allowed_delay),
            time_zone: self.time_zone.or(defaults.time_zone),
            ttl: self.ttl.or(defaults.ttl),
            grace: self.grace.or(defaults.grace),
            keep_stderr: self.keep_stderr.or(defaults.keep_stderr),
            no_prefix: self.no_prefix.or(defaults.no_prefix),
            seconds: self.seconds || defaults.seconds,
        }
    }

    /// How many runs of the job one host may have at a time.
    pub(super) fn runs_at_once(&self) -> usize {
        self.overlap.unwrap_or(1).into()
    }

    /// How a run holds the job's lock.
    pub(super) fn mode(&self) -> Mode {
        if self.runs_at_once() > 1 { Mode::Shared } else { Mode::Exclusive }
    }
}

impl Comment {
    pub(super) fn read(text: &str) -> Result<Self, String> {
        // Editors put other spaces into comments.
        let words =
            shlex::split(&text.replace(char::is_whitespace, " ")).ok_or("the options have an unclosed quote")?;
        Self::try_parse_from(words).map_err(|error| {
            let text = without_secrets(&error);
            let mistake = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
            format!("{mistake:.200}; the comment takes --name, and the options of each job in `fencepost cron --help`")
        })
    }
}
