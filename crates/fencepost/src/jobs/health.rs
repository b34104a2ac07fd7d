//! Whether a job needs attention. The command, the metrics and the page all ask here, so they agree.

use super::{Job, MAX_RUNS, Outcome, Pause, Run, tick_log::USUAL_SKEW_MS};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// A run without a maximum hold time may take this many times as long as the longest recorded success.
const SLOWDOWN: u64 = 3;
/// Below this time, a slow run is not worth an alert.
const MIN_LIMIT_MS: u64 = HOUR_MS;
/// The limit of a job that has never succeeded.
const FIRST_LIMIT_MS: u64 = 24 * HOUR_MS;
/// How long an interrupted overlapping run is a problem. The manual's monitor alerts after 15 minutes.
const INTERRUPTION_MS: u64 = 20 * MINUTE_MS;

/// Whether a job needs attention at a given time, and when it is next due. Returned by [`Job::health`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health<'a> {
    /// When the next run is due, in milliseconds since 1970, which can be in the past. It is `None` if the job has
    /// neither a schedule nor a period.
    pub next_due_unix_ms: Option<u64>,
    /// The job's problems, which is empty for a healthy job.
    pub problems: Vec<Problem<'a>>,
    /// The pause that is in effect, if any. A paused job reports no problems.
    pub pause: Option<&'a Pause>,
}

/// Why a job needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Problem<'a> {
    /// This run is the latest one to have ended, and it did not succeed.
    ///
    /// While its tick is being retried, it is only reported if the run before that tick did not succeed either. For a
    /// job whose runs may overlap, a stopped or vanished run is reported for 20 minutes even if later ticks succeed.
    Failed(&'a Run),
    /// No run has started within a tick's allowed delay, which is 5 minutes by default, or within one and a half
    /// periods. A missed tick is still reported while a later one is running.
    Overdue,
    /// This run has lasted longer than the job's interval or its own `max_hold`. Without `max_hold`, the limit is three
    /// times the longest recorded success but at least an hour, or a day if the job has never succeeded.
    TooLong(&'a Run),
    /// A host has begun a tick that is more than a minute in the future, so some clock is wrong. The value is that
    /// tick, in milliseconds since 1970.
    FutureTick(u64),
    /// A host refuses the job because its time zone is only implied and gives other ticks, or two different crontabs
    /// share the job. [`Job::conflict`] has the details.
    Conflict,
}

impl Job {
    /// Works out whether the job needs attention at `now_unix_ms`, in milliseconds since 1970.
    pub fn health(&self, now_unix_ms: u64) -> Health<'_> {
        let due = self.due(now_unix_ms);
        let next_due_unix_ms = due.map(|due| due.unix_ms);
        let pause = self.pause.as_ref().filter(|pause| now_unix_ms < pause.until_unix_ms);
        if pause.is_some() {
            return Health { next_due_unix_ms, problems: Vec::new(), pause };
        }

        let future_tick = self.highest_tick_unix_ms.filter(|tick| tick.saturating_sub(now_unix_ms) > USUAL_SKEW_MS);
        let mut running = self.runs.iter().rev().filter(|run| run.outcome == Outcome::Running);
        let too_long = running.find(|run| run.duration_ms(now_unix_ms) > Some(self.time_limit_ms(run)));
        // If a run that hangs keeps the next one from starting, only that cause is reported.
        let is_blocked = too_long.is_some_and(|run| !self.overlaps(run));
        let is_overdue = !is_blocked && due.is_some_and(|due| now_unix_ms > due.overdue_unix_ms);
        let problems = [
            self.alarming_failure(now_unix_ms).map(Problem::Failed),
            is_overdue.then_some(Problem::Overdue),
            too_long.map(Problem::TooLong),
            future_tick.map(Problem::FutureTick),
            self.conflict(now_unix_ms).map(|_| Problem::Conflict),
        ];
        Health { next_due_unix_ms, problems: problems.into_iter().flatten().collect(), pause }
    }

    pub(super) fn alarming_failure(&self, now_unix_ms: u64) -> Option<&Run> {
        self.failure().or_else(|| self.interruption(now_unix_ms))
    }

    fn failure(&self) -> Option<&Run> {
        let counts = |run: &Run| run.outcome != Outcome::Succeeded && !self.is_trial(run) && !self.is_redone(run);
        let last = self.last_ended(|_| true).filter(|run| counts(run))?;
        let repeats = |run: &Run| run.outcome == Outcome::Running && run.tick_unix_ms == last.tick_unix_ms;
        if last.tick_unix_ms.is_none() || !self.runs.iter().any(repeats) {
            return Some(last);
        }

        // Only a first failure is excused while it is repeated. Otherwise each attempt would interrupt the alarm, and a
        // monitor that waits for some minutes would never fire. Many attempts can push the earlier tick out.
        let before = self.last_ended(|run| run.tick_unix_ms != last.tick_unix_ms);
        before.map_or(self.runs.len() >= MAX_RUNS, counts).then_some(last)
    }

    /// The run that ended last. That is the newest one, unless an older run that overlaps it has outlasted it.
    fn last_ended(&self, is_wanted: impl Fn(&Run) -> bool) -> Option<&Run> {
        let over = self.runs.iter().filter(|run| run.outcome != Outcome::Running && is_wanted(run));
        over.reduce(
            |last, older| if self.overlaps(older) && older.last_seen() > last.last_seen() { older } else { last },
        )
    }

    /// An overlapping run that was recently interrupted. Later ticks do not repeat its work, but a manual run may have.
    fn interruption(&self, now_unix_ms: u64) -> Option<&Run> {
        // Only a later run stores the time at which a run vanished. A replaced job has none, so every read would take
        // the interruption for a recent one.
        if self.was_rolled_out_by(now_unix_ms.saturating_sub(INTERRUPTION_MS)) {
            return None;
        }

        let manual_success =
            self.runs.iter().find(|run| run.tick_unix_ms.is_none() && run.outcome == Outcome::Succeeded);
        let counts = |at: u64| {
            at.abs_diff(now_unix_ms) < INTERRUPTION_MS && manual_success.is_none_or(|run| run.last_seen() < at)
        };
        let is_made_up_for = |run: &Run| {
            let reruns = self.runs.iter().filter(|other| other.is_rerun && other.outcome == Outcome::Succeeded);
            reruns.map(|rerun| rerun.tick_unix_ms).any(|tick| tick == run.tick_unix_ms)
        };
        self.runs.iter().find(|run| {
            run.outcome != Outcome::Succeeded && run.interrupted_unix_ms.is_some_and(counts) && !is_made_up_for(run)
        })
    }

    fn time_limit_ms(&self, run: &Run) -> u64 {
        let successes = self.runs.iter().chain(&self.last_success).filter(|run| run.outcome == Outcome::Succeeded);
        let longest = successes.filter_map(|run| run.duration_ms(0)).max();
        let usual = longest.map_or(FIRST_LIMIT_MS, |longest| longest.saturating_mul(SLOWDOWN).max(MIN_LIMIT_MS));
        run.max_hold_ms.unwrap_or(usual).min(self.interval_ms(run).filter(|_| !self.overlaps(run)).unwrap_or(u64::MAX))
    }

    /// Whether later ticks start while `run` goes on.
    pub(super) fn overlaps(&self, run: &Run) -> bool {
        run.can_overlap && self.schedule.is_some()
    }

    /// The period, or the time between the ticks before and after the start of `run`.
    fn interval_ms(&self, run: &Run) -> Option<u64> {
        let Some(schedule) = self.parsed_schedule() else { return self.period_ms };
        schedule.next_tick(run.began())?.checked_sub(schedule.latest_tick(run.began())?)
    }
}

impl Run {
    /// Returns how many milliseconds the run took, or has been running at `now_unix_ms`. It is `None` for a vanished
    /// run.
    pub fn duration_ms(&self, now_unix_ms: u64) -> Option<u64> {
        let end = if self.outcome == Outcome::Running { now_unix_ms } else { self.ended_unix_ms? };
        Some(end.saturating_sub(self.started_unix_ms))
    }

    /// Its end, or its start if it has recorded none.
    pub(super) fn last_seen(&self) -> u64 {
        self.ended_unix_ms.unwrap_or(self.started_unix_ms)
    }

    /// Its start, or its tick if a timer has fired early. A rerun stands only for its own tick, so that it hides no
    /// later one that was missed.
    pub(super) fn began(&self) -> u64 {
        let tick = self.tick_unix_ms.unwrap_or(0);
        if self.is_rerun { tick } else { self.started_unix_ms.max(tick) }
    }
}

impl Problem<'_> {
    /// Returns the name that JSON output uses for this problem, such as `too_long`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failed(_) => "failed",
            Self::Overdue => "overdue",
            Self::TooLong(_) => "too_long",
            Self::FutureTick(_) => "future_tick",
            Self::Conflict => "conflict",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// 2027-01-01, a Friday, at 03:00 UTC.
    const FRIDAY: u64 = 1_798_772_400_000;
    const DAY_MS: u64 = 24 * HOUR_MS;

    /// A run of ten minutes, with further fields.
    fn run(outcome: &str, started: u64, mut fields: Value) -> Value {
        fields["by"] = json!({"host": "h", "pid": 7, "user": "u"});
        (fields["id"], fields["grant"], fields["outcome"]) = (json!(1), json!(1), json!(outcome));
        fields["started_unix_ms"] = json!(started);
        fields["ended_unix_ms"] = json!((outcome != "running").then_some(started + 10 * MINUTE_MS));
        fields
    }

    fn job(mut fields: Value, runs: &[Value]) -> Job {
        (fields["name"], fields["runs"]) = (json!("a"), json!(runs));
        serde_json::from_value(fields).unwrap()
    }

    fn on_weekdays(runs: &[Value]) -> Job {
        job(json!({"schedule": "0 3 * * 1-5", "time_zone": "UTC"}), runs)
    }

    fn problems(job: &Job, now: u64) -> Vec<&'static str> {
        job.health(now).problems.into_iter().map(Problem::as_str).collect()
    }

    /// Checks that the job is well at `limit`, and has this problem right after it.
    #[track_caller]
    fn assert_begins(job: &Job, problem: &str, limit: u64) {
        assert_eq!([problems(job, limit), problems(job, limit + 1)], [vec![], vec![problem]]);
    }

    #[test]
    fn a_job_is_overdue_by_its_schedule_also_after_an_early_timer() {
        let job = on_weekdays(&[run("succeeded", FRIDAY - 500, json!({"tick_unix_ms": FRIDAY}))]);
        let monday = FRIDAY + 3 * DAY_MS;
        assert_eq!(job.health(FRIDAY + DAY_MS).next_due_unix_ms, Some(monday));
        assert_begins(&job, "overdue", monday + 5 * MINUTE_MS);
        assert_begins(&Job { allowed_delay_ms: Some(HOUR_MS), ..job }, "overdue", monday + HOUR_MS);
    }

    #[test]
    fn a_manual_run_ends_the_alert_and_begins_no_period() {
        let runs = [run("succeeded", FRIDAY + HOUR_MS, json!({"is_untimed": true})), run("failed", FRIDAY, json!({}))];
        let job = job(json!({"period_ms": 2 * HOUR_MS}), &runs);
        assert_eq!(job.health(FRIDAY + HOUR_MS).next_due_unix_ms, Some(FRIDAY + 2 * HOUR_MS));
        assert_begins(&job, "overdue", FRIDAY + 4 * HOUR_MS);
    }

    #[test]
    fn a_start_in_the_future_does_not_silence_the_check() {
        let job = on_weekdays(&[run("succeeded", FRIDAY + 400 * DAY_MS, json!({}))]);
        assert_eq!(problems(&job, FRIDAY), ["overdue"]);
        assert_eq!(job.health(FRIDAY).next_due_unix_ms, Some(FRIDAY - DAY_MS));
    }

    #[test]
    fn a_failure_counts_unless_its_tick_is_being_repeated() {
        let failed = run("failed", FRIDAY, json!({"tick_unix_ms": FRIDAY}));
        for (tick, expected) in [(FRIDAY, vec![]), (FRIDAY + 3 * DAY_MS, vec!["failed"])] {
            let job = on_weekdays(&[run("running", tick + 1, json!({"tick_unix_ms": tick})), failed.clone()]);
            assert_eq!(problems(&job, tick + 2), expected);
        }
    }

    #[test]
    fn a_tick_whose_attempts_fill_the_record_counts_while_it_is_repeated() {
        let mut runs = vec![run("failed", FRIDAY, json!({"tick_unix_ms": FRIDAY})); MAX_RUNS];
        runs[0] = run("running", FRIDAY + 1, json!({"tick_unix_ms": FRIDAY}));
        assert_eq!(problems(&on_weekdays(&runs), FRIDAY + 2), ["failed"]);
    }

    #[test]
    fn a_failure_after_a_success_is_no_trial_although_an_older_record_marks_it_as_one() {
        let by_hand = |outcome, started| run(outcome, started, json!({"is_untimed": true}));
        let mut success = by_hand("succeeded", FRIDAY - DAY_MS);
        success["id"] = json!(2);
        let stored = json!({"tried_unix_ms": FRIDAY, "last_success": success});
        let job = job(stored, &[by_hand("failed", FRIDAY), success]);
        assert_eq!(problems(&job, FRIDAY + HOUR_MS), ["failed"]);
    }

    #[test]
    fn a_run_that_overlaps_may_outlast_the_interval_and_its_late_failure_counts() {
        let minutely = |runs: &[Value]| job(json!({"schedule": "* * * * *", "time_zone": "UTC"}), runs);
        let mut quick = run("succeeded", FRIDAY + 9 * MINUTE_MS, json!({"can_overlap": true}));
        quick["ended_unix_ms"] = quick["started_unix_ms"].clone();
        for (outcome, expected) in [("running", vec![]), ("failed", vec!["failed"])] {
            let job = minutely(&[quick.clone(), run(outcome, FRIDAY, json!({"can_overlap": true}))]);
            assert_eq!(problems(&job, FRIDAY + 10 * MINUTE_MS), expected);
        }
    }

    #[test]
    fn the_interruption_of_a_replaced_job_ends() {
        for (now, expected) in [(FRIDAY + HOUR_MS, vec!["failed"]), (FRIDAY + 2 * HOUR_MS, vec![])] {
            let success = run("succeeded", FRIDAY, json!({"tick_unix_ms": FRIDAY}));
            let vanished = run("vanished", FRIDAY - MINUTE_MS, json!({"interrupted_unix_ms": now}));
            let job = job(json!({"replaced": {"by": "b", "at_unix_ms": FRIDAY}}), &[success, vanished]);
            assert_eq!(problems(&job, now), expected);
        }
    }

    #[test]
    fn every_run_has_a_time_limit() {
        let running = run("running", FRIDAY, json!({}));
        let limited = json!({"max_hold_ms": 5 * HOUR_MS});
        let quick = run("succeeded", FRIDAY - DAY_MS, json!({}));
        let mut slow = quick.clone();
        slow["started_unix_ms"] = json!(FRIDAY - DAY_MS - 50 * MINUTE_MS);
        let quarterly = json!({"schedule": "*/15 * * * *", "time_zone": "UTC"});

        for (timing, runs, limit) in [
            (json!({}), vec![running.clone()], DAY_MS),
            (json!({}), vec![running.clone(), quick.clone()], HOUR_MS),
            (json!({}), vec![running.clone(), quick.clone(), slow], 3 * HOUR_MS),
            (json!({}), vec![run("running", FRIDAY, limited.clone()), quick], 5 * HOUR_MS),
            (json!({"period_ms": MINUTE_MS}), vec![running], MINUTE_MS),
            (quarterly, vec![run("running", FRIDAY, limited)], 15 * MINUTE_MS),
        ] {
            let job = job(timing, &runs);
            assert_begins(&job, "too_long", FRIDAY + limit);
            assert_eq!(problems(&job, FRIDAY + 9 * DAY_MS), ["too_long"]);
        }
    }
}
