//! `lab`: breaks locks on servers of its own, and judges histories.

mod check;
mod choice;
mod list;
mod measure;
mod play;
mod processes;
mod report;
mod source;
mod storm;
mod twice;

use clap::Subcommand;

use crate::{arguments::Global, output::exit::Ending};

/// The exit codes of `lab run`, `lab storm` and `lab check`, for the help.
const CODES: &str = "\
Exit codes:
  0      run: all verdicts are as expected; check and storm: no violation
  40     DOUBLE-GRANT: the store granted the lock twice, or its fences did not rise
  41     OVERLAP: two clients acted as holders, and nothing stopped the late one
  42     OVERLAP-FENCED: a client acted too late; the resource rejected it, or no other client had come yet
  43     BLOCKED: the lock was safe, but no client could take it for a while
  44     UNKNOWN: the history does not show what happened
  45     VACUOUS: the fault did not take effect, or the history has no grant
  46     NOT-RUN: a server, a package or a permission is missing
  47     INFRASTRUCTURE: the laboratory itself failed
  48     OK, although a fault was expected
  64     the command line or the history is wrong
  70     a file cannot be written
  128+n  signal n ended `lab`";

/// The exit codes of `lab twice`, for the help.
const TWICE_CODES: &str = "\
Exit codes:
  0      no difference
  41     the results differ
  64     the command line is wrong
  70     the copies failed, or the job failed when it ran alone
  126    the job cannot be executed
  127    the job was not found
  128+n  signal n ended `lab`";

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Lab {
    /// List the scenarios; with --store, also their expected verdicts
    ///
    /// --store selects stores by the words that `lab list` prints, such as redis or redis/naive.
    #[command(after_help = "Example: fencepost lab list --store redis")]
    List,
    /// Run scenarios on real servers, and print a verdict for each
    ///
    /// `lab` starts the servers itself. --store selects which: it takes words that `lab list` prints, such as redis or
    /// redis/naive, separated by commas, and ignores a URL. The exit code is 0 if all verdicts are as expected, else
    /// the code of the worst unexpected one.
    #[command(after_help = format!("Example: fencepost lab run kleppmann-pause --store redis --trials 5 --out lab\n\n{CODES}"))]
    Run(play::Run),
    /// Run random operations under random faults, and check that the locks keep their promises
    ///
    /// `lab` starts the servers itself. --store names the set-ups, separated by commas, such as postgres or
    /// redis/fenced; without it, `storm` lists them. After a violation, it keeps the history, draws it, and looks for
    /// fewer faults that fail.
    #[command(after_help = format!("Example: fencepost lab storm --store postgres --seconds 60 --seed 7\n\n{CODES}"))]
    Storm(storm::Storm),
    /// Check a history of lock events, one JSON object on each line
    ///
    /// The exit code is 0 if the history shows no fault, else the code of the verdict; for several files, the worst.
    #[command(after_help = format!("Example: fencepost lab check history.jsonl --slowest-recovery 30s\n\n{CODES}"))]
    Check(check::Check),
    /// Draw a history as an HTML page, or write the report of an earlier run again
    ///
    /// For a directory from `lab run --out`, `report` writes report.html and report.md into it. For a file with a
    /// history, it writes a page next to the file.
    #[command(after_help = "Example: fencepost lab report history.jsonl --out history.html")]
    Report(report::Report),
    /// Measure what a failover loses, what locks cost on each store, or the wait after a crash
    ///
    /// `lab` starts the servers itself. failover: how many acknowledged writes a Redis Sentinel failover loses, by load
    /// and replication lag, with and without WAIT and min-replicas. cost: the times of each store, and how long no
    /// client can take a lock after a leader dies. crash: how soon the next client has the lock of a killed holder, on
    /// the stores that --store names; the exit code is 41 if two holders ran at the same time.
    #[command(after_help = "Example: fencepost lab measure failover --trials 10 --out measurements")]
    Measure(measure::Measure),
    /// Run a job alone, and twice at once, and show whether the results differ
    ///
    /// A lock for efficiency lets a job run twice in rare cases; `twice` shows what that would do. The job runs in
    /// copies of a directory or of a database. Its effects outside of the copies happen three times. The job finds
    /// `once`, `first` or `second` in FENCEPOST_TWICE.
    #[command(after_help = format!("Example: fencepost lab twice --dir data -- ./nightly.sh\n\n{TWICE_CODES}"))]
    Twice(twice::Twice),
    #[command(hide = true, about = "Run a client process of the laboratory")]
    Agent {
        /// The role as JSON
        role: String,
    },
    #[command(hide = true, about = "Run a client process of a storm")]
    StormClient {
        /// The role as JSON
        role: String,
    },
}

/// Runs a subcommand of `fencepost lab`.
pub(crate) fn lab(global: &Global, args: Lab) -> Ending {
    if global.verbose > 0 {
        global.start_logging(); // otherwise, hide the warnings of stores that are set up badly on purpose
    }
    let outcome = match args {
        Lab::List => list::list(global),
        Lab::Run(args) => play::play(global, &args),
        Lab::Storm(args) => storm::storm(global, &args),
        Lab::Check(args) => check::check(global, &args),
        Lab::Report(args) => report::report(&args),
        Lab::Measure(args) => measure::measure(global, &args),
        Lab::Twice(args) => twice::twice(global, args),
        Lab::Agent { role } => agent(&role),
        Lab::StormClient { role } => fencepost_lab::storm::client::run(&role)
            .map(|()| Ending::done())
            .map_err(|error| Ending::internal(error.to_string())),
    };
    outcome.unwrap_or_else(|ending| ending)
}

fn agent(role: &str) -> Result<Ending, Ending> {
    let role = serde_json::from_str(role).map_err(|error| Ending::usage(error.to_string()))?;
    fencepost_lab::agent::run(role).map_err(|error| Ending::internal(error.to_string()))?;
    Ok(Ending::done())
}
