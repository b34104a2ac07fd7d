//! The flags of `elect`.

use clap::Args;
use fencepost::LockName;

use crate::arguments::{CommandFlags, LeaseFlags, OnLost, SignalFlags, values::name};

#[derive(Debug, Args)]
pub(crate) struct Elect {
    /// The name of the election; the leader holds the lock of the same name
    #[arg(value_parser = name)]
    pub(crate) name: LockName,
    /// The leader value that `observe` shows, such as an address; up to 4096 bytes
    #[arg(long, value_name = "TEXT", value_parser = word, default_value = "", hide_default_value = true)]
    pub(crate) word: String,
    /// The candidate with the highest number leads next; with `never`, this process waits and never leads
    #[arg(long, value_name = "N|never", value_parser = priority, env = "FENCEPOST_PRIORITY", allow_negative_numbers = true)]
    pub(crate) priority: Option<Priority>,
    /// Exit after one term
    #[arg(long)]
    pub(crate) once: bool,
    /// Answer GET /leader at this address: 200 with the value while this process leads, else 503 with the leader
    ///
    /// For load balancers and probes. They get an answer at once, also if the store is unreachable. From one --grace
    /// before the lease ends, the answer is 503. GET /metrics has the election's metrics for Prometheus. Everybody who
    /// can reach the address may ask; 127.0.0.1 is for this host alone.
    #[cfg(feature = "serve")]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = crate::arguments::values::address)]
    pub(crate) http: Option<std::net::SocketAddr>,
    /// Check the leader's health with this shell command, and give up the lead after three failures in a row
    ///
    /// The check runs every third of --ttl, but at most once a second. It fails if its exit code is not 0, or if it is
    /// still running when the next one is due. Until a check has passed, the command has 30 such intervals to start,
    /// which is 5 minutes by default. An unhealthy command is stopped as after a lost lease, and the other candidates go
    /// first. Example: --health-check 'curl -fsS http://127.0.0.1:8080/health'
    #[arg(long, value_name = "SCRIPT", value_parser = script)]
    pub(crate) health_check: Option<String>,
    #[command(flatten)]
    pub(crate) lease_flags: LeaseFlags,
    #[command(flatten)]
    pub(crate) signal_flags: SignalFlags,
    #[command(flatten)]
    pub(crate) command_flags: CommandFlags,
}

impl Elect {
    pub(crate) fn refusal(&self) -> Option<String> {
        if self.lease_flags.labels.iter().any(|(key, _)| key == PRIORITY) {
            return Some(format!("the label {PRIORITY:?} is reserved; use --priority"));
        }
        if self.health_check.is_some() && self.command_flags.on_lost == OnLost::Ignore {
            return Some(
                "with --on-lost ignore, --health-check could never stop the command; remove one of them".into(),
            );
        }
        self.command_flags.refusal(&self.lease_flags).or_else(|| self.lease_flags.refusal())
    }
}

/// The label that shows a candidate's priority.
const PRIORITY: &str = "priority";

/// A candidate's place among the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The candidate never leads.
    Never,
    /// The candidate with the highest number leads next.
    Of(i32),
}

fn priority(text: &str) -> Result<Priority, String> {
    match text {
        "never" => Ok(Priority::Never),
        number => number.parse().map(Priority::Of).map_err(|_| "a priority must be a whole number or `never`".into()),
    }
}

/// Refuses an empty script, such as that of an unset variable, which would always pass.
fn script(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("the health check is empty".into()) } else { Ok(text.to_owned()) }
}

/// The most bytes of a leader value.
const MAX_VALUE_BYTES: usize = 4096;

fn word(text: &str) -> Result<String, String> {
    let fits = text.len() <= MAX_VALUE_BYTES;
    fits.then(|| text.to_owned())
        .ok_or_else(|| format!("the leader value has {} bytes; the limit is {MAX_VALUE_BYTES}", text.len()))
}
