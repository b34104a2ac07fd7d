//! `fencepost run --rerun`: its flags, and the call for the tick that runs again.

use clap::Args;
use fencepost::{
    Efficiency, Locks,
    claim::Mode,
    clock::{BootClock, wall_unix_ms},
    jobs::{Outcome, Problem},
    scheduler::Scheduled,
};

use crate::{
    arguments::{Wanted, values},
    output::exit::Ending,
};

#[derive(Debug, Args)]
pub(super) struct Rerun {
    /// Run a recorded job again, although it is not due
    ///
    /// Use this after you have fixed the cause of a failure, beside --schedule or --once-per or in their place. The run
    /// holds the job's lock and is recorded, so its success ends the alarm. A job with a schedule gets the tick that has
    /// failed or was missed in FENCEPOST_TICK. If the store doesn't know the job, as in another namespace, or if it
    /// has already succeeded, nothing runs and the exit code is 64.
    #[arg(long = "rerun", id = "rerun")]
    pub(super) is_set: bool,
    /// With --rerun, the scheduled time to run, such as 2027-01-04T02:00:00Z
    ///
    /// Use this if several ticks have failed and your command depends on its tick. One that has succeeded is refused.
    ///
    /// [default: the last tick that has failed, or else one that was missed]
    #[arg(long, value_name = "TIME", value_parser = values::tick, requires = "rerun")]
    pub(super) tick: Option<u64>,
}

impl Rerun {
    /// The job with the schedule from its record, or `None` if it has no ticks.
    pub(super) async fn job(
        &self,
        locks: &Locks<Efficiency>,
        wanted: &Wanted,
    ) -> Result<Option<Scheduled<Efficiency>>, Ending> {
        let name = &wanted.names[0];
        let refuse = |cause: &str, advice: &str| {
            Err(Ending::usage(format!("{cause}, so the command was not started; {advice}")))
        };
        let record = locks.jobs().get(name.as_str()).await?;
        if record.is_unknown() {
            let cause = format!("this store and namespace have no job named {name:?}");
            return refuse(&cause, "use those of the job's hosts, and check the name with `fencepost jobs`");
        }

        let has_succeeded = record.runs.first().is_some_and(|run| run.outcome == Outcome::Succeeded);
        let is_overdue = record.health(wall_unix_ms(&BootClock)).problems.contains(&Problem::Overdue);
        match record.parsed_schedule() {
            Some(_) if wanted.mode() != Mode::Exclusive => {
                refuse("a scheduled job needs its lock alone", "remove --shared or --permits")
            }
            Some(schedule) => Ok(Some(locks.on_schedule(name.as_str(), schedule)?)),
            None if record.schedule.is_some() => refuse("this host doesn't know the job's time zone", "update tzdata"),
            None if self.tick.is_some() => refuse("the job has no schedule", "remove --tick"),
            None if has_succeeded && !is_overdue => {
                refuse("the job's last run has already succeeded", "to force another, use --record instead")
            }
            None => Ok(None),
        }
    }
}
