//! `fencepost rerun-job`: asks the hosts of a scheduled job to run a tick again, and reports how that run ends.

use std::time::Duration;

use clap::Args;
use fencepost::{LockName, jobs::Outcome};

use crate::{
    acquiring::connection,
    arguments::{Global, values},
    listing::runs::Run,
    output::{
        display,
        exit::{self, Ending},
    },
    runtime,
};

const NO_HOST: &str = "check with `fencepost who` that its lock is free, and that a program with the job is running, \
    on Fencepost 0.4 or later; if a timer of your own starts the job, call the job while this command waits, or use \
    `fencepost run --rerun`";

#[derive(Debug, Args)]
pub(crate) struct RerunJob {
    /// The name of the job
    #[arg(value_parser = values::name)]
    name: LockName,
    /// The scheduled time to run, such as 2027-01-04T02:00:00Z
    ///
    /// Use this if several ticks have failed and your work depends on its tick. One that has succeeded is refused.
    ///
    /// [default: the last tick that has failed, or else one that was missed]
    #[arg(long, value_name = "TIME", value_parser = values::tick)]
    tick: Option<u64>,
    /// How long to wait for a host to begin the run
    ///
    /// The hosts look for a request every 10s, and at their start, so raise it if you are about to deploy. If you
    /// interrupt `fencepost`, the request stays open for the rest of this time.
    #[arg(long, value_name = "SPAN", value_parser = values::positive_span, default_value = "1m")]
    wait: Duration,
}

pub(crate) fn rerun(global: &Global, RerunJob { name, tick, wait }: &RerunJob) -> Ending {
    runtime::run(global, async {
        let jobs = connection::browse(global).await?.jobs();
        let on_request = |tick| {
            if global.warns() {
                exit::say(&format!("waiting for a host of {name} to run the tick {}", display::instant(tick)));
            }
        };
        let Some(run) = jobs.rerun(name, *tick, *wait, on_request).await? else {
            let message = format!("no host has begun {name} within {}, so the request has ended", display::span(*wait));
            return Err(Ending::coded("not_due", exit::BUSY).saying(message).adding(NO_HOST));
        };

        let message = display::harmless(&format!("{name}: {}", Run::of(&run)));
        if run.outcome == Outcome::Succeeded {
            return Ok(Ending::done().saying(message));
        }
        Err(Ending::coded("check_failed", exit::OVERDUE).saying(message).adding("`fencepost jobs --check` has more"))
    })
}
