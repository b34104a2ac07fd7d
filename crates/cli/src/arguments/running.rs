//! The flags that say which locks to take, how to take them, and how to run a command under them.

use std::{ffi::OsString, time::Duration};

use clap::Args;
use fencepost::{LockName, Ttl, claim::Mode, semaphore::MAX_PERMITS};

use super::values::{label, name, positive_span, span, ttl};
use crate::output::exit;

/// The most locks of one `run`. Their names must fit into one environment variable (128 KiB).
/// Their descriptors must fit into one message to the guardian (253).
const MAX_LOCKS: usize = 250;

// Which locks to hold, and in which mode.
#[derive(Debug, Args)]
pub(crate) struct Wanted {
    /// The names of the locks; `fencepost` holds all of them or none. Write -- before a name that begins with a dash
    #[arg(value_parser = name, value_name = "NAME", required = true)]
    pub(crate) names: Vec<LockName>,
    /// Hold the lock as a reader, together with other readers and without writers (holders without --shared)
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Hold this many permits of the semaphore NAME
    #[arg(long, value_name = "N", requires = "of", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PERMITS)))]
    permits: Option<u32>,
    /// How many permits the semaphore has; all its clients must use the same number
    #[arg(long, value_name = "M", requires = "permits", value_parser = clap::value_parser!(u32).range(1..))]
    of: Option<u32>,
}

impl Wanted {
    /// How each lock is held.
    pub(crate) fn mode(&self) -> Mode {
        match (self.permits, self.of) {
            (Some(count), Some(of)) => Mode::Permits { count, of },
            _ if self.shared => Mode::Shared,
            _ => Mode::Exclusive,
        }
    }

    /// Sorts the names. All output about the locks has this order.
    pub(crate) fn sort(&mut self) {
        self.names.sort();
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        if let Some(pair) = self.names.windows(2).find(|pair| pair[0] == pair[1]) {
            return Some(format!("the command line names the lock {:?} twice", pair[0]));
        }
        if self.names.len() > MAX_LOCKS {
            return Some(format!("the command line names {} locks; the limit is {MAX_LOCKS}", self.names.len()));
        }
        let given = [(self.shared, "--shared"), (self.permits.is_some(), "--permits")];
        if let Some(refusal) = given.iter().find_map(|(given, flag)| self.about_one(*given, flag)) {
            return Some(refusal);
        }
        if let (Some(count), Some(of)) = (self.permits, self.of)
            && count > of
        {
            return Some(format!("--permits {count} is more than the semaphore has: --of {of}"));
        }
        None
    }

    /// The error message for a flag that works with one lock only, if the user gave it with several names.
    pub(crate) fn about_one(&self, given: bool, flag: &str) -> Option<String> {
        (given && self.names.len() > 1)
            .then(|| format!("{flag} works with one lock only, but the command line names {}", self.names.len()))
    }
}

/// What `fencepost` does to the command when the lease is lost, or about to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OnLost {
    /// Send TERM one --grace before the lease ends, and KILL before it ends.
    Term,
    /// Send KILL before the lease ends, without TERM.
    Kill,
    /// Let the command run on without the lock.
    Ignore,
}

// How to run the command, under any kind of lock.
#[derive(Clone, Debug, Args)]
pub(crate) struct CommandFlags {
    /// Fail if the store issues no fences
    #[arg(long)]
    pub(crate) fenced: bool,
    /// What `fencepost` does to the command before the lease ends
    #[arg(long, value_name = "WHAT", default_value = "term", ignore_case = true)]
    pub(crate) on_lost: OnLost,
    /// The time between TERM and KILL [default: a sixth of the TTL, at most 10s]
    ///
    /// At most half of the TTL, so that `fencepost` can try to renew the lease before it ends the command.
    #[arg(long, value_name = "SPAN", value_parser = span)]
    grace: Option<Duration>,
    /// The exit code if another client holds the lock, or the command is not due
    #[arg(long, value_name = "N", default_value_t = exit::BUSY)]
    pub(crate) busy_code: u8,
    /// The command and its arguments, after --
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl CommandFlags {
    /// A command with the defaults of the other flags.
    pub(crate) fn new(command: Vec<OsString>, grace: Option<Duration>) -> Self {
        Self { fenced: false, on_lost: OnLost::Term, grace, busy_code: exit::BUSY, command }
    }

    /// The value of `--grace`, or the default for this TTL.
    pub(crate) fn grace(&self, lease_flags: &LeaseFlags) -> Duration {
        let lasting = lease_flags.max_hold.map_or(lease_flags.ttl.get(), |most| most.min(lease_flags.ttl.get()));
        self.grace.unwrap_or((lasting / 6).min(Duration::from_secs(10)))
    }

    pub(crate) fn refusal(&self, lease_flags: &LeaseFlags) -> Option<String> {
        let grace = self.grace(lease_flags);
        let ttl = lease_flags.ttl.get();
        if grace > ttl / 2 {
            return Some(format!(
                "--grace {grace:?} must be at most half of --ttl {ttl:?}, to leave time for renewals"
            ));
        }
        if let Some(most) = lease_flags.max_hold.filter(|most| grace >= *most) {
            return Some(format!("--grace {grace:?} must be shorter than --max-hold {most:?}"));
        }
        let nothing = self.command.first().is_some_and(|program| program == "--" || program.is_empty());
        nothing.then(|| "the command after `--` is empty, or is another `--`".into())
    }
}

// Which of the command's processes get signals.
#[derive(Debug, Args)]
pub(crate) struct SignalFlags {
    /// Forward signals to the command's main process only, so that it can stop or reload its own workers
    ///
    /// Use it for servers such as gunicorn and Celery. By default, the command's whole process group gets each signal.
    /// The TERM after a lost lease also goes to the main process first, but KILL still ends all processes before the
    /// lease does. A wrapper script must start the server with `exec`, or the server never gets the signal.
    #[arg(long)]
    pub(crate) signal_main_only: bool,
}

// How to acquire a lock.
#[derive(Clone, Debug, Args)]
pub(crate) struct LeaseFlags {
    /// How long the lock stays held if this process dies, on stores with a TTL; 10ms to 365d
    #[arg(long, value_name = "SPAN", value_parser = ttl, default_value = "30s")]
    pub(crate) ttl: Ttl,
    /// The longest time to wait for the lock, connecting included; 0s tries once [default: no limit]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(crate) wait: Option<Duration>,
    /// The longest time to hold the lock
    #[arg(long, value_name = "SPAN", value_parser = positive_span)]
    pub(crate) max_hold: Option<Duration>,
    /// A label that `ls` and `who` show; can be repeated, up to 1024 bytes in total
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) labels: Vec<(String, String)>,
}

/// The most bytes of all labels together. A store keeps the labels in the lock's record.
const LABELS: usize = 1024;

impl LeaseFlags {
    pub(crate) fn refusal(&self) -> Option<String> {
        let mut keys: Vec<_> = self.labels.iter().map(|(key, _)| key).collect();
        keys.sort_unstable();
        if let Some(pair) = keys.windows(2).find(|pair| pair[0] == pair[1]) {
            return Some(format!("the command line gives the label {:?} twice", pair[0]));
        }
        let size: usize = self.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
        (size > LABELS).then(|| format!("the labels have {size} bytes; the limit is {LABELS}"))
    }
}

/// The pause between two attempts counts for `--max-hold`, so it must leave time for the command.
pub(crate) fn check_retry_pause(attempts: u32, pause: Duration, max_hold: Option<Duration>) -> Result<(), String> {
    match max_hold.filter(|most| attempts > 1 && pause >= *most) {
        Some(most) => Err(format!("--retry-pause {pause:?} must be shorter than --max-hold {most:?}")),
        None => Ok(()),
    }
}
