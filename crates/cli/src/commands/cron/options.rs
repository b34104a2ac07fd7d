//! The options of a crontab's jobs: flags set their defaults, and a comment sets those of the next line.

use std::time::Duration;

use clap::{Args, Parser};
use fencepost::{LockName, Ttl, claim::Mode, scheduler::MAX_ATTEMPTS};

use crate::{
    arguments::{
        secrets::without_secrets,
        values::{name, positive_span, span, ttl},
    },
    running::origin,
};

#[derive(Clone, Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "Options of each job")]
pub(super) struct Options {
    /// Try a failed run up to N times in total
    ///
    /// If a run fails or its host dies, any host can make the next attempt. An attempt that was cut off may already
    /// have done its work, so use this only for jobs that are safe to repeat.
    ///
    /// [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_ATTEMPTS)))]
    pub(super) attempts: Option<u32>,
    /// How long to wait before the next attempt
    ///
    /// Raise it if the usual cause of a failure takes a while to clear. The host holds the job's lock during the pause,
    /// so the pause counts towards --max-hold.
    ///
    /// [default: 10s]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(super) retry_pause: Option<Duration>,
    /// Start a run even if earlier ones are still going
    ///
    /// By default, a job never runs twice at once. Use this flag if its runs are independent and can outlast the
    /// interval. Each scheduled run still happens on only one host, and gets a single attempt. N limits how many may
    /// run at once on each host, and can be at most 100.
    ///
    /// [default: 1, or 60 if you give the flag without N]
    #[arg(long, value_name = "N", num_args = 0..=1, require_equals = true, default_missing_value = "60")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(super) overlap: Option<u8>,
    /// Stop a run that takes longer than this
    ///
    /// Use this so that a run that hangs cannot block the later ones. The stopped run counts as failed.
    ///
    /// [default: no limit]
    #[arg(long, value_name = "SPAN", value_parser = positive_span)]
    pub(super) max_hold: Option<Duration>,
    /// How late a run may start
    ///
    /// After this delay, the job counts as overdue. Until then, a host that has just started still catches up on the
    /// missed run, so raise it if your deployments take longer.
    ///
    /// [default: 5m, or half the job's interval if that is shorter]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(super) allowed_delay: Option<Duration>,
    /// The time zone of the schedule, such as Europe/Berlin
    ///
    /// Set it if your hosts are in different zones, because they must agree on when the job is due. In a job's comment
    /// it overrides the file's CRON_TZ, but on the command line it applies only to jobs that have no CRON_TZ.
    ///
    /// [default: the file's CRON_TZ, or else this host's zone]
    #[arg(long, value_name = "ZONE")]
    pub(super) time_zone: Option<String>,
    /// How long a job's lock outlives a crashed host
    ///
    /// A shorter TTL lets another host take over sooner. But an outage of the store that outlasts the TTL stops the
    /// running job, so raise it for long jobs that are costly to repeat.
    ///
    /// [default: the job's interval, from 30s to 5m, or 30s with --attempts]
    #[arg(long, value_name = "SPAN", value_parser = ttl)]
    pub(super) ttl: Option<Ttl>,
    /// How long a job has between TERM and KILL
    ///
    /// Raise it if a job needs longer to clean up when it is stopped.
    ///
    /// [default: 5s, or a sixth of --ttl up to 10s if you set that]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(super) grace: Option<Duration>,
    /// Save the end of a failed run's stderr
    ///
    /// The last 20 lines are kept in the store, so that `fencepost jobs` can show why a run failed on another host.
    /// Every client of the store can read them. Write --keep-stderr=false to turn this off again for one job.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(hide_possible_values = true)]
    pub(super) keep_stderr: Option<bool>,
    /// Don't put the job's name before its output
    ///
    /// Use this if a log collector parses the job's lines, for example as JSON. Write --no-prefix=false to get the name
    /// back for one job.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(hide_possible_values = true)]
    pub(super) no_prefix: Option<bool>,
    /// Allow a sixth time field, for seconds
    ///
    /// Use this for jobs that run more often than once a minute. The seconds come first, so `*/10 * * * * *` means
    /// every ten seconds.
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

    /// The flags that give these options.
    pub(super) fn to_flags(&self) -> [Option<String>; 11] {
        [
            origin::value("attempts", self.attempts),
            origin::span("retry-pause", self.retry_pause),
            origin::value("overlap", self.overlap),
            origin::span("max-hold", self.max_hold),
            origin::span("allowed-delay", self.allowed_delay),
            origin::value("time-zone", self.time_zone.as_ref()),
            origin::span("ttl", self.ttl.map(Ttl::get)),
            origin::span("grace", self.grace),
            origin::switch("keep-stderr", self.keep_stderr == Some(true)),
            origin::switch("no-prefix", self.no_prefix == Some(true)),
            origin::switch("seconds", self.seconds),
        ]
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
            format!(
                "{mistake:.200}; a `# fencepost:` comment accepts --name and the options that `fencepost cron \
                --help` lists for each job"
            )
        })
    }
}
