//! `fencepost pause-job` and `resume-job`: all hosts skip the ticks of a job for a time.

use std::time::Duration;

use clap::Args;
use fencepost::{
    LockName,
    clock::{BootClock, wall_unix_ms},
    jobs::Jobs,
};

use crate::{
    acquiring::connection,
    arguments::{Global, job_name::looks_like_default_name, values},
    output::{display, exit::Ending},
    runtime,
};

#[derive(Debug, Args)]
pub(crate) struct PauseJob {
    /// The name of the job
    #[arg(value_parser = values::name)]
    name: LockName,
    /// How long to pause the job, up to 365d
    ///
    /// The job resumes by itself afterwards, so that it cannot be forgotten. Use `resume-job` to end the pause earlier.
    #[arg(long = "for", value_name = "SPAN", value_parser = values::positive_span)]
    span: Duration,
    /// Record why you are pausing the job
    ///
    /// Your colleagues see this text in `fencepost jobs` and on the page of `serve`. It can be up to 500 bytes long.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Pauses a job.
pub(crate) fn pause(global: &Global, PauseJob { name, span, reason }: &PauseJob) -> Ending {
    runtime::run(global, async {
        let jobs = connection::browse(global).await?.jobs();
        let pause = jobs.pause(name.as_str(), *span, reason.as_deref()).await?;
        let until = display::instant(pause.until_unix_ms);
        let message =
            format!("{name} is paused until {until}; any run in progress will finish, but will not be retried");
        let skipped = skipped_ticks(&jobs, name, Some(pause.until_unix_ms)).await;
        Ok(Ending::done().saying(message).adding_any(skipped).adding_any(advice_on_name(name)))
    })
}

fn advice_on_name(name: &LockName) -> Option<String> {
    let advice = "this name seems to come from a crontab line without --name, so an edit of its command can end the \
                  pause; before such an edit, add `# fencepost: --name NAME` above the line and reload the hosts";
    looks_like_default_name(name.as_str()).then(|| advice.to_owned())
}

/// Ends the pause of a job.
pub(crate) fn resume(global: &Global, name: &LockName) -> Ending {
    let store_hint = global.wrong_store_hint();
    runtime::run(global, async {
        let jobs = connection::browse(global).await?.jobs();
        if jobs.resume(name.as_str()).await? {
            let skipped = skipped_ticks(&jobs, name, None).await;
            return Ok(Ending::done().saying(format!("{name} will run again from its next tick")).adding_any(skipped));
        }
        if jobs.get(name.as_str()).await?.is_unknown() {
            let message =
                format!("the store has no scheduled job named {name:?}; check the name with `fencepost jobs`");
            return Err(Ending::usage(message).adding_any(store_hint));
        }
        Ok(Ending::done().saying(format!("{name} is not paused; nothing was changed")))
    })
}

/// Names the latest tick if it has had no run, and the next one if it falls into the pause. The subcommand has taken
/// effect already, so a failed read is no error.
async fn skipped_ticks(jobs: &Jobs, name: &LockName, paused_until_unix_ms: Option<u64>) -> Option<String> {
    let job = jobs.get(name.as_str()).await.ok()?;
    if let Some(successor) = job.successor().map(display::harmless) {
        return Some(format!("but its crontab line is now the job {successor}, so repeat this for that name"));
    }

    let now = wall_unix_ms(&BootClock);
    let latest = job.tick_without_run(now).map(|tick| format!("the tick {} is skipped", display::instant(tick)));
    let next = job.parsed_schedule()?.next_tick(now).filter(|tick| Some(*tick) < paused_until_unix_ms);
    let next = next.map(|tick| format!("the next tick that it skips is {}", display::instant(tick)));

    let ticks = Vec::from_iter(latest.into_iter().chain(next)).join(", and ");
    let name = shlex::try_quote(name.as_str()).ok()?;
    (!ticks.is_empty()).then(|| {
        format!("{ticks}; to make up for that, run the job by hand, as with `fencepost cron FILE --run {name}`")
    })
}
