//! What `jobs` and `who` show of a recorded run and of a pause.

use std::{fmt, time::Duration};

use fencepost::{
    clock::{self, BootClock},
    jobs,
};
use serde::Serialize;

use super::person::Person;
use crate::output::display;

#[derive(Debug, Serialize)]
pub(crate) struct Run<'a> {
    #[serde(flatten)]
    who: Person<'a>,
    /// `running`, `succeeded`, `failed`, `lease_lost` or `vanished`.
    outcome: &'static str,
    /// When it started, in milliseconds since 1970.
    started_unix_ms: u64,
    /// When it ended.
    pub(crate) ended_unix_ms: Option<u64>,
    /// How long it took, or has been running.
    duration_ms: Option<u64>,
    /// Why it was stopped, or another note.
    reason: Option<&'a str>,
    /// The last lines of its stderr, if it has failed with `--keep-stderr`, or the kept text of a library's error.
    stderr: Option<&'a str>,
    /// The tick of `--schedule` that it belongs to, in milliseconds since 1970.
    tick_unix_ms: Option<u64>,
    /// Which run of that tick it is, from 1.
    attempt: Option<u32>,
    /// The exit code of its `fencepost run`.
    exit_code: Option<u8>,
    /// The fence of its lease, if the store issues fences.
    fence: Option<u64>,
    /// The same as a decimal string.
    fence_str: Option<String>,
    #[serde(skip)]
    is_rerun: bool,
}

impl<'a> Run<'a> {
    pub(crate) fn of(run: &'a jobs::Run) -> Self {
        Self {
            who: Person::of(&run.by),
            outcome: run.outcome.as_str(),
            started_unix_ms: run.started_unix_ms,
            ended_unix_ms: run.ended_unix_ms,
            duration_ms: run.duration_ms(clock::wall_unix_ms(&BootClock)),
            reason: run.reason.as_deref(),
            stderr: run.stderr.as_deref(),
            tick_unix_ms: run.tick_unix_ms,
            attempt: run.attempt,
            exit_code: run.exit_code,
            fence: run.fence.map(|fence| fence.get()),
            fence_str: run.fence.map(|fence| fence.to_string()),
            is_rerun: run.is_rerun,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.outcome == jobs::Outcome::Running.as_str()
    }

    /// The kept lines of its stderr, indented. Any client can have written them.
    pub(crate) fn stderr(&self) -> Option<String> {
        Some(
            self.stderr?
                .lines()
                .map(|line| format!("    {}\n", display::harmless(&line.replace('\t', "    "))))
                .collect(),
        )
    }

    /// Start, outcome, duration, exit code, fence, process and note. `schedule` is that of its job.
    pub(crate) fn row(&self, schedule: Option<&str>) -> [String; 7] {
        let manual = match self.tick_unix_ms {
            Some(tick) => self.is_rerun.then(|| format!("rerun of {}", display::instant(tick))),
            None => schedule.map(|_| "manual".to_owned()),
        };
        let dash = || "-".to_owned();
        let attempt = self.attempt.filter(|&attempt| attempt > 1).map(|attempt| format!("attempt {attempt}"));
        [
            display::instant(self.started_unix_ms),
            self.outcome.replace('_', " "),
            self.duration_ms.map(Duration::from_millis).map_or_else(dash, display::span),
            self.exit_code.map_or_else(dash, |code| code.to_string()),
            self.fence_str.clone().unwrap_or_else(dash),
            self.who.to_string(),
            manual.or(attempt).into_iter().chain(self.reason.map(display::harmless)).collect::<Vec<_>>().join("; "),
        ]
    }
}

impl fmt::Display for Run<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.outcome.replace('_', " "))?;
        if let Some(code @ 1..) = self.exit_code {
            write!(f, " with exit code {code}")?;
        }
        write!(f, ", started {} ago by {}", display::age(self.started_unix_ms), self.who)?;
        self.reason.iter().try_for_each(|reason| write!(f, ": {reason}"))
    }
}

/// Explains why `job` has the pause of the job `origin`, and how to end it.
pub(crate) fn inherited_pause_hint(job: &str, origin: &str) -> String {
    display::harmless(&format!(
        "it has inherited the pause of {origin}, since its crontab line looks like an edit of that job's; if it is \
         another job, run `fencepost resume-job {}`, and give different crontabs their own --namespace",
        shlex::try_quote(job).unwrap_or_default()
    ))
}

#[derive(Debug, Serialize)]
pub(crate) struct Pause<'a> {
    #[serde(flatten)]
    who: Person<'a>,
    /// Why the job is paused.
    reason: Option<&'a str>,
    /// When the pause ends, in milliseconds since 1970.
    until_unix_ms: u64,
}

impl<'a> Pause<'a> {
    pub(crate) fn of(pause: &'a jobs::Pause) -> Self {
        Self { who: Person::of(&pause.by), reason: pause.reason.as_deref(), until_unix_ms: pause.until_unix_ms }
    }
}

impl fmt::Display for Pause<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "paused until {} by {}", display::instant(self.until_unix_ms), self.who)?;
        self.reason.iter().try_for_each(|reason| write!(f, ": {}", display::harmless(reason)))
    }
}
