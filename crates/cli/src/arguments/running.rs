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
    /// The name of the lock, or several names
    ///
    /// If you give several, `fencepost` holds either all of them or none. Write -- before a name that begins with a
    /// dash.
    #[arg(value_parser = name, value_name = "NAME", required = true)]
    pub(crate) names: Vec<LockName>,
    /// Share the lock with other readers
    ///
    /// Use this for work that only reads, such as an export. Any number of clients with --shared can hold the lock at
    /// once, but never together with a writer, which is any client without this flag.
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Take N permits of a semaphore instead of a lock
    ///
    /// A semaphore lets several commands run at once, up to a limit that you set with --of. For example, `--permits 1
    /// --of 4` allows four at a time across all hosts, and a heavier command can take two permits.
    #[arg(long, value_name = "N", requires = "of", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PERMITS)))]
    permits: Option<u32>,
    /// How many permits the semaphore has in total
    ///
    /// This is the limit that goes with --permits. Every client of the semaphore must give the same number.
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
        if let Some([name, _]) = self.names.array_windows().find(|[one, next]| one == next) {
            return Some(format!("the command line names the lock {name:?} twice"));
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
            return Some(format!("--permits {count} asks for more permits than the semaphore has with --of {of}"));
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
    /// Send TERM one --grace before the lease ends, and then KILL.
    Term,
    /// Send KILL before the lease ends, without TERM.
    Kill,
    /// Let the command run on without the lock.
    Ignore,
}

// How to run the command, under any kind of lock.
#[derive(Clone, Debug, Args)]
pub(crate) struct CommandFlags {
    /// Fail unless the store issues fencing tokens
    ///
    /// Use this if your command passes FENCEPOST_FENCE to a resource that checks it. A store without fences, such as
    /// Redis without ?fence=clock, then makes `fencepost` exit with 78, instead of running the command without that
    /// protection.
    #[arg(long)]
    pub(crate) fenced: bool,
    /// What to do if the lock is lost: term, kill or ignore
    ///
    /// With `term`, the command gets TERM and has one --grace to clean up before KILL follows. Choose `kill` if it must
    /// not even clean up once it has lost the lock. If the lease merely cannot be renewed, KILL comes just before it
    /// expires with either choice. Choose `ignore` only if two copies at once do no harm, because the command then
    /// continues without the lock.
    #[arg(long, value_name = "WHAT", default_value = "term", ignore_case = true, hide_possible_values = true)]
    pub(crate) on_lost: OnLost,
    /// How long the command has between TERM and KILL
    ///
    /// Raise it if your command needs longer to clean up when the lock is lost. It can be at most half of the TTL, so
    /// that `fencepost` has time to try to renew the lease first, and you may have to raise --ttl too.
    ///
    /// [default: a sixth of the TTL or of a shorter --max-hold, at most 10s]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(crate) grace: Option<Duration>,
    /// The exit code if the lock is busy or no run is due
    ///
    /// Set it to 0 if your timer or CI system should not count that as a failure, or to another number if your command
    /// uses the default itself.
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
    /// Forward signals only to the command's main process
    ///
    /// Use it for servers such as gunicorn and Celery, which stop and reload their own workers. By default, the
    /// command's whole process group gets each signal. The TERM after a lost lease also goes to the main process first,
    /// but KILL still ends all processes before the lease does. A wrapper script must start the server with `exec`, or
    /// the server never gets the signal.
    #[arg(long)]
    pub(crate) signal_main_only: bool,
}

// How to acquire a lock.
#[derive(Clone, Debug, Args)]
pub(crate) struct LeaseFlags {
    /// How long the lock outlives a crashed holder
    ///
    /// This is not a limit on the work, because `fencepost` keeps renewing the lease; use --max-hold for that. A
    /// shorter TTL frees the lock sooner after a host has died, and a longer one survives longer outages of the store.
    /// It can be from 10ms to 365d. It has no such effect on stores whose locks end with their process, such as a
    /// directory.
    #[arg(long, value_name = "SPAN", value_parser = ttl, default_value = "30s")]
    pub(crate) ttl: Ttl,
    /// Give up if the lock is not free within this time
    ///
    /// Use 0s to try only once, so that work that is already running elsewhere is skipped. If the lock is still busy at
    /// the end, the exit code is 75. The time includes connecting, so the flag also makes `fencepost` wait for a store
    /// that is still starting.
    ///
    /// [default: no limit]
    #[arg(long, value_name = "SPAN", value_parser = span)]
    pub(crate) wait: Option<Duration>,
    /// Give up the lock after this time at the latest
    ///
    /// Use this so that work that hangs cannot block everybody else forever. When the time is up, the lock counts as
    /// lost. A command that `fencepost` runs has to be gone by then, so by default it gets TERM one --grace earlier.
    /// Nothing stops a script that took the lock with `acquire`.
    ///
    /// [default: no limit]
    #[arg(long, value_name = "SPAN", value_parser = positive_span)]
    pub(crate) max_hold: Option<Duration>,
    /// Describe this holder, for `ls` and `who`
    ///
    /// A label such as `job=1234` tells others what is holding the lock. You can repeat the flag, with up to 256 bytes
    /// for each value and 1024 in total. Every client of the store can read the labels, so keep secrets out of them.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) labels: Vec<(String, String)>,
}

/// The most bytes of all labels together. A store keeps the labels in the lock's record.
const LABELS: usize = 1024;

impl LeaseFlags {
    pub(crate) fn refusal(&self) -> Option<String> {
        let mut keys: Vec<_> = self.labels.iter().map(|(key, _)| key).collect();
        keys.sort_unstable();
        if let Some([key, _]) = keys.array_windows().find(|[one, next]| one == next) {
            return Some(format!("the command line gives the label {key:?} twice"));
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
