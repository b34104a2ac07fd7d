//! `fencepost jobs`: the recorded runs of jobs, and the check for those that need attention.

use std::time::Duration;

use clap::{ArgGroup, Args};
use fencepost::{
    LockName,
    clock::{self, BootClock},
    jobs::{self, Problem},
};
use serde::Serialize;

use crate::{
    acquiring::connection,
    arguments::{Global, values},
    listing::runs::{Pause, Run, inherited_pause_hint},
    output::{
        display,
        exit::{self, Ending},
    },
    runtime,
};

const NO_JOBS: &str = "no job has a recorded run in this store; runs are recorded by `cron`, and by `run` if you pass \
    --schedule, --once-per or --record";

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("checked").args(["name", "check"]).multiple(true))]
pub(crate) struct Jobs {
    /// Show the recent runs of this job
    #[arg(value_parser = values::name)]
    name: Option<LockName>,
    /// Print only the jobs that need attention
    ///
    /// These are the jobs that have failed, are overdue, have been running for too long, or about which the hosts
    /// disagree. The exit code is 79 if there are any, so you can call this from cron or a monitoring system.
    #[arg(long)]
    check: bool,
    /// Fail unless the job has succeeded within this time
    ///
    /// Use this if what matters is the age of the result, such as a backup. The exit code is 79 if the last success is
    /// older. With --check and no name, the limit applies to every job.
    #[arg(long, value_name = "SPAN", value_parser = values::positive_span, requires = "checked")]
    max_age: Option<Duration>,
}

#[derive(Debug, Serialize)]
struct Job<'a> {
    /// The name of the job, and of its lock.
    name: &'a str,
    /// Its last `--once-per`.
    period_ms: Option<u64>,
    /// Its last `--schedule`.
    schedule: Option<&'a str>,
    /// The time zone of the schedule.
    time_zone: Option<&'a str>,
    /// Its last `--allowed-delay`.
    allowed_delay_ms: Option<u64>,
    /// When its next run is due, in milliseconds since 1970. That can be in the past.
    next_due_unix_ms: Option<u64>,
    /// Any of `failed`, `overdue`, `too_long`, `future_tick` and `conflict`.
    problems: Vec<&'static str>,
    /// With the problem `conflict`: how its hosts disagree, and what to do.
    conflict: Option<String>,
    /// Its pause, while that lasts.
    pause: Option<Pause<'a>>,
    /// The job that was paused, if `cron` has taken this one for an edit of it and copied the pause.
    pause_inherited_from: Option<&'a str>,
    /// Its last 20 runs and all older ones that are running, the newest first.
    runs: Vec<Run<'a>>,
    /// The last run that succeeded, however long ago.
    last_success: Option<Run<'a>>,
    /// The problems as sentences.
    #[serde(skip)]
    complaints: Vec<String>,
    /// The kept stderr of the run that is a problem.
    #[serde(skip)]
    stderr: Option<String>,
    #[serde(skip)]
    record: &'a jobs::Job,
}

/// Prints all jobs, the runs of one, or the jobs that need attention.
pub(crate) fn jobs(global: &Global, args: &Jobs) -> Ending {
    let store_hint = global.wrong_store_hint();
    runtime::run(global, async {
        let records = connection::browse(global).await?.jobs();
        let records = match &args.name {
            Some(name) if args.check => with_successors(&records, name.as_str()).await?,
            Some(name) => vec![records.get(name.as_str()).await?],
            None => records.list().await?,
        };
        let all: Vec<_> = records.iter().map(Job::of).collect();
        Ok(match &all[..] {
            // The store may have lost its data, or be the wrong one.
            [] if args.check => Ending::coded("check_failed", exit::OVERDUE).saying(NO_JOBS).adding_any(store_hint),
            [] if !global.json => Ending::done().saying(NO_JOBS).adding_any(store_hint),
            _ if args.check => check(global, args, all),
            [job] if args.name.is_some() => show_one(global, job, args.max_age, store_hint),
            _ => global.show(&all, |all| overview(all)),
        })
    })
}

/// A job, and those that have replaced it. A monitor of an edited line would otherwise stay green for ever.
async fn with_successors(records: &jobs::Jobs, name: &str) -> Result<Vec<jobs::Job>, fencepost::Error> {
    let mut found = vec![records.get(name).await?];
    while let Some(next) = found.last().and_then(jobs::Job::successor)
        && found.iter().all(|job| job.name != next)
    {
        let successor = records.get(next).await?;
        found.push(successor);
    }
    Ok(found)
}

/// Prints nothing if all is well, so that cron sends no mail.
fn check(global: &Global, args: &Jobs, mut all: Vec<Job<'_>>) -> Ending {
    let count = all.len();
    // A job that checks the others fails when they do. Its own failure would then keep it failing for ever.
    let own = std::env::var("FENCEPOST_LOCK").ok().filter(|_| args.name.is_none()).unwrap_or_default();
    all.retain(|job| job.pause.is_none() && own.lines().all(|name| name != job.name));

    for job in &mut all {
        // Such a job becomes overdue if it misses that tick.
        let awaits_first_tick = args.name.is_none() && !job.record.has_run() && job.next_due_unix_ms.is_some();
        if args.name.is_some() && job.is_unknown() {
            job.add_overdue("has no recorded run".into());
        } else if args.name.is_some() && job.has_only_failed_trials() {
            job.add_overdue("has never succeeded, and no host has loaded it".into());
        } else if let Some(max_age) =
            args.max_age.filter(|&max_age| !awaits_first_tick && !job.succeeded_within(max_age))
        {
            let max_age = display::span(max_age);
            let success = job.success_age();
            job.add_overdue(format!("has not succeeded within {max_age}; last success: {success}"));
        }
    }

    all.retain(|job| !job.problems.is_empty());
    let lines = |job: &Job<'_>| -> String {
        let line = |complaint| display::harmless(&format!("{}: {complaint}", job.name)) + "\n";
        job.complaints.iter().cloned().chain(job.edit_hint()).map(line).chain(job.stderr.clone()).collect()
    };
    let printed = global.show(&all, |all| all.iter().map(lines).collect());
    if all.is_empty() || printed.exit_code != 0 {
        return printed;
    }
    Ending::coded("check_failed", exit::OVERDUE).saying(format!("jobs that need attention: {} of {count}", all.len()))
}

fn show_one(global: &Global, job: &Job<'_>, max_age: Option<Duration>, store_hint: Option<String>) -> Ending {
    let name = job.name;
    let printed = if job.is_unknown() && !global.json {
        Ending::done().saying(format!("{name} has no recorded run")).adding_any(store_hint)
    } else {
        global.show(job, Job::table)
    };
    match max_age {
        Some(max_age) if printed.exit_code == 0 && job.pause.is_none() && !job.succeeded_within(max_age) => {
            let message = format!("{name} has not succeeded within {}", display::span(max_age));
            let overdue = Ending::coded("overdue", exit::OVERDUE).saying(message);
            overdue.adding(printed.message.unwrap_or_else(|| format!("last success: {}", job.success_age())))
        }
        _ => printed,
    }
}

fn overview(all: &[Job<'_>]) -> String {
    let header = ["JOB", "LAST RUN", "STARTED", "TOOK", "EXIT", "LAST SUCCESS", "NEXT DUE", "WHO", "NOTE"];
    let mut rows = vec![header.map(str::to_owned)];
    for job in all {
        // Of several runs at a time, the oldest is the one that may hang.
        let shown = job.runs.iter().rfind(|run| run.is_running()).or(job.runs.first());
        let [started, outcome, took, exit_code, _, who, reason] = shown
            .map_or_else(|| ["-", "never", "-", "-", "-", "-", ""].map(str::to_owned), |run| run.row(job.schedule));
        let due = job.next_due_unix_ms.map_or_else(|| "-".into(), display::instant);
        let problems = job.problems.iter().filter(|&&problem| problem != outcome);
        let notes = problems.map(|problem| problem.replace('_', " ")).chain([reason]).filter(|note| !note.is_empty());
        let note = job.pause.iter().map(Pause::to_string).chain(notes).collect::<Vec<_>>().join("; ");
        rows.push([display::harmless(job.name), outcome, started, took, exit_code, job.success_age(), due, who, note]);
    }

    let hints = all.iter().flat_map(|job| job.hints().map(|hint| format!("\n{}: {hint}\n", job.name)));
    display::aligned(&rows) + &String::from_iter(hints)
}

impl<'a> Job<'a> {
    fn of(job: &'a jobs::Job) -> Self {
        let now = clock::wall_unix_ms(&BootClock);
        let health = job.health(now);
        let conflict = job.conflict(now).filter(|_| health.problems.contains(&Problem::Conflict));
        let complain = |problem: &Problem<'_>| match (*problem, health.next_due_unix_ms) {
            (Problem::Failed(run), _) => Run::of(run).to_string(),
            (Problem::TooLong(run), _) => format!("runs too long; it is still {}", Run::of(run)),
            (Problem::Overdue, Some(due)) => {
                format!("overdue; it was due at {} ({} ago)", display::instant(due), display::age(due))
            }
            (Problem::FutureTick(tick), _) => format!(
                "a host has used up the tick {}, which is in the future; correct the wrong clock, and run `fencepost \
                 forget-job`",
                display::instant(tick)
            ),
            (Problem::Conflict, _) => conflict.clone().unwrap_or_default(),
            (other, _) => other.as_str().to_owned(),
        };

        Self {
            record: job,
            name: &job.name,
            period_ms: job.period_ms,
            schedule: job.schedule.as_deref(),
            time_zone: job.time_zone.as_deref(),
            allowed_delay_ms: job.allowed_delay_ms,
            next_due_unix_ms: health.next_due_unix_ms,
            problems: health.problems.iter().map(|problem| problem.as_str()).collect(),
            pause: health.pause.map(Pause::of),
            pause_inherited_from: health.pause.and_then(|pause| pause.inherited_from.as_deref()),
            runs: job.runs.iter().map(Run::of).collect(),
            last_success: job.last_success.as_ref().map(Run::of),
            complaints: health.problems.iter().map(complain).collect(),
            stderr: health.problems.iter().find_map(|problem| match problem {
                Problem::Failed(run) => Run::of(run).stderr(),
                _ => None,
            }),
            conflict,
        }
    }

    /// Whether no host has run or loaded it.
    fn is_unknown(&self) -> bool {
        self.runs.is_empty() && self.schedule.is_none()
    }

    fn has_only_failed_trials(&self) -> bool {
        !self.record.has_run() && self.last_success.is_none() && self.schedule.is_none()
    }

    fn hints(&self) -> impl Iterator<Item = String> {
        self.conflict.as_deref().map(display::harmless).into_iter().chain(self.edit_hint())
    }

    /// Advice for a job that is replaced or has inherited a pause, and for a name that `cron` has generated if the job
    /// has missed a tick and no host is known to have its line.
    fn edit_hint(&self) -> Option<String> {
        if let Some(successor) = self.record.successor().map(display::harmless) {
            return Some(format!(
                "its crontab line is now the job {successor}, and any earlier alarm clears once that job succeeds"
            ));
        }
        if let Some(origin) = self.pause_inherited_from {
            return Some(inherited_pause_hint(self.name, origin));
        }

        let (program, hash) = self.name.rsplit_once('-')?;
        let is_generated = program.chars().all(|c| c.is_ascii_alphanumeric() || "._-+".contains(c))
            && hash.len() == 8
            && hash.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'));
        let now = clock::wall_unix_ms(&BootClock);
        let has_missed_a_tick = self.record.health(now).problems.contains(&Problem::Overdue);

        (is_generated && has_missed_a_tick && !self.record.is_in_a_crontab(now)).then(|| {
            format!(
                "its crontab line may have been edited, which renames the job; if so, run `fencepost forget-job {}`, \
                 and give the line a --name",
                self.name
            )
        })
    }

    fn add_overdue(&mut self, complaint: String) {
        self.complaints.push(complaint);
        if !self.problems.contains(&Problem::Overdue.as_str()) {
            self.problems.push(Problem::Overdue.as_str());
        }
    }

    fn succeeded_at(&self) -> Option<u64> {
        self.last_success.as_ref()?.ended_unix_ms
    }

    /// A time far in the future does not count: a host with a wrong clock would silence the check until then.
    fn succeeded_within(&self, max_age: Duration) -> bool {
        self.succeeded_at().is_some_and(|at| clock::wall_unix_ms(&BootClock).abs_diff(at) <= exit::millis(max_age))
    }

    fn success_age(&self) -> String {
        self.succeeded_at().map_or_else(|| "never".into(), |at| format!("{} ago", display::age(at)))
    }

    fn table(&self) -> String {
        let mut rows = vec![["STARTED", "OUTCOME", "TOOK", "EXIT", "FENCE", "WHO", "NOTE"].map(str::to_owned)];
        let row = |run: &Run<'_>| run.row(self.schedule);
        rows.extend(self.runs.iter().map(row));
        rows.extend(self.last_success.as_ref().map(row).filter(|row| !rows.contains(row)));
        let stderr = |run: &Run<'_>| Some(format!("\nstderr of the run at {}:\n{}", row(run)[0], run.stderr()?));
        let runs = if self.runs.is_empty() { "no recorded run\n".into() } else { display::aligned(&rows) };
        let pause = self.pause.as_ref().map(|pause| format!("{pause}\n"));
        let hints = self.hints().map(|hint| hint + "\n");
        runs + &String::from_iter(self.runs.iter().filter_map(stderr).chain(self.next_run()).chain(pause).chain(hints))
    }

    fn next_run(&self) -> Option<String> {
        let timing = match self.schedule.zip(self.time_zone) {
            Some((schedule, zone)) => display::harmless(&format!("{schedule} in {zone}")),
            None => format!("once per {}", display::span(Duration::from_millis(self.period_ms?))),
        };
        let state = if self.problems.contains(&Problem::Overdue.as_str()) { "overdue since" } else { "next due" };
        Some(format!("\n{state} {} ({timing})\n", display::instant(self.next_due_unix_ms?)))
    }
}
