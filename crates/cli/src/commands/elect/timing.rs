//! The timing of the health check: when it runs, and when its failures end a term. Times come in as arguments, so that
//! tests can play hours of an election at once.
//!
//! # Design
//!
//! **The decisions follow from the TTL.** The TTL already says how long the user can live with a dead leader, so three
//! failures at a third of the TTL replace a hung leader about as fast. With the default TTL, those are also the period
//! and the threshold of a liveness probe in Kubernetes. Rejected: four more options, as such a probe has.
//!
//! **The metrics do not follow from the TTL.** An alert has the same delay for every election, so it cannot wait a
//! third of an hour for a check. With a long TTL, further checks therefore run in between. Only one failure per
//! interval counts, and a slow check gets few further runs or none. Rejected: no further checks up to a TTL of two
//! minutes, since a slow start then looks longer than it is, and raises a false alert.
//!
//! **A start, a reload and a graceful stop have a long allowance, but not an endless one.** Servers fail their checks
//! while they load data, and again while they finish their requests. Without a limit, a command that hangs in one of
//! these phases would lead for ever.

use std::time::Duration;

use fencepost::{Ttl, clock::Moment};

/// One slow reply must not cost the lead.
pub(super) const MAX_FAILURES: u32 = 3;
/// The limit while the command starts, reloads or stops. It is 5 minutes with the default TTL, well above the 90 s that
/// systemd allows for each.
const MAX_FAILURES_IN_TRANSITION: u32 = 30;
/// A reload does not show at once, since a heartbeat file stays fresh for a minute or two. But if this many checks pass
/// after the signal, the command has reloaded without a failure.
const PASSES_AFTER_RELOAD: u32 = 12;
/// The interval is also the timeout, and a busy host can need this long to start a shell and `curl`.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between the starts of a check for the metrics and of its neighbours. No such check fits into the
/// interval of a TTL up to a minute.
const METRIC_PERIOD: Duration = Duration::from_secs(10);
/// That time is also at least this multiple of the check's duration, since a slow check is usually an expensive one.
const PERIOD_PER_DURATION: u32 = 10;
/// A check that has taken this much longer than twice the previous one counts as hanging, for the gauge.
const OVERDUE: Duration = Duration::from_secs(10);
/// The most that one check adds to the unhealthy time. The timeout of a long TTL would otherwise be reported all at once,
/// and keep the alert up long after a recovery.
const MAX_READING: Duration = Duration::from_secs(60);

/// The time between two checks that count, and the timeout of every check.
pub(super) fn interval(ttl: Ttl) -> Duration {
    (ttl.get() / 3).max(MIN_INTERVAL)
}

/// The checks of one term.
#[derive(Debug)]
pub(super) struct Checks {
    pub(super) schedule: Schedule,
    pub(super) health: Health,
    meter: Meter,
}

impl Checks {
    pub(super) fn new(now: Moment, ttl: Ttl, has_metric: bool) -> Self {
        Self { schedule: Schedule::new(now, ttl, has_metric), health: Health::default(), meter: Meter::new(now) }
    }

    /// Records a check. Returns what it means for the term, and for the metrics.
    pub(super) fn record(&mut self, began: Moment, ended: Moment, has_passed: bool) -> (Verdict, Reading) {
        let verdict = match (self.schedule.record(began, ended, has_passed), has_passed) {
            (false, _) => Verdict::NoNews,
            (true, true) => self.health.pass(),
            (true, false) => self.health.fail(),
        };
        (verdict, self.meter.record(began, ended, has_passed, self.schedule.due()))
    }
}

/// When the checks run, and which of them count.
#[derive(Debug)]
pub(super) struct Schedule {
    interval: Duration,
    has_metric: bool,
    previous_start: Moment,
    /// The first check that ends from then on counts.
    counts_from: Moment,
    fastest_pass: Option<Duration>,
    /// Whether the last check that counted has failed.
    is_failing: bool,
}

impl Schedule {
    fn new(now: Moment, ttl: Ttl, has_metric: bool) -> Self {
        let interval = interval(ttl);
        let counts_from = now.after(interval);
        Self { interval, has_metric, previous_start: now, counts_from, fastest_pass: None, is_failing: false }
    }

    /// When the next check begins.
    pub(super) fn due(&self) -> Moment {
        let period = METRIC_PERIOD.max(self.fastest_pass.unwrap_or_default() * PERIOD_PER_DURATION);
        let extra = self.previous_start.after(period);
        if self.has_metric && extra.after(period) < self.counts_from { extra } else { self.counts_from }
    }

    /// Records a check. Returns whether its result counts for [`Health`]: one in each interval does, and so does any
    /// pass after a failure. A check that looks for progress since its last run may pass only once in an interval.
    fn record(&mut self, began: Moment, ended: Moment, has_passed: bool) -> bool {
        self.previous_start = began;
        if has_passed {
            self.fastest_pass = Some(ended.since(began).min(self.fastest_pass.unwrap_or(Duration::MAX)));
        }

        let is_regular = ended >= self.counts_from;
        if is_regular {
            self.counts_from = began.max(self.counts_from).after(self.interval);
        }
        let counts = is_regular || (has_passed && self.is_failing);
        if counts {
            self.is_failing = !has_passed;
        }
        counts
    }

    /// How long a start, a reload or a graceful stop may take.
    pub(super) fn allowance(&self) -> Duration {
        self.interval.saturating_mul(MAX_FAILURES_IN_TRANSITION)
    }
}

/// Turns the checks into metrics.
#[derive(Debug)]
struct Meter {
    previous_end: Moment,
    has_passed: bool,
}

/// What one check means for the metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    /// How long the command counts as healthy from now on. The next check may hang for a whole interval, so the gauge
    /// cannot wait for its result.
    pub(super) healthy_for: Duration,
    /// The time since the previous check, unless both have passed. A counter adds these up, because a scrape can catch
    /// the one good moment of every term.
    pub(super) unhealthy: Duration,
}

impl Meter {
    fn new(now: Moment) -> Self {
        Self { previous_end: now, has_passed: false }
    }

    /// Records a check. The next one begins at `next_due`.
    fn record(&mut self, began: Moment, ended: Moment, has_passed: bool, next_due: Moment) -> Reading {
        let elapsed = ended.since(self.previous_end).min(MAX_READING);
        let unhealthy = if self.has_passed && has_passed { Duration::ZERO } else { elapsed };
        *self = Self { previous_end: ended, has_passed };
        let until_overdue = next_due.since(ended) + ended.since(began) * 2 + OVERDUE;
        let healthy_for = if has_passed { until_overdue } else { Duration::ZERO };
        Reading { healthy_for, unhealthy }
    }
}

/// What the checks have shown so far.
#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) phase: Phase,
    /// How many checks have failed since the last one that passed.
    pub(super) failures: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// No check has passed yet.
    #[default]
    Starting,
    Running,
    /// The command was healthy when it got HUP, and has passed this many checks since.
    Reloading(u32),
    /// The command was healthy when a signal asked it to end.
    Stopping,
}

/// What a check means for the term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The check has passed again, or it does not count.
    NoNews,
    /// It has passed for the first time, or after a failure.
    Healthy,
    /// It has failed while the command is starting, reloading or stopping.
    Expected,
    Suspect,
    Unhealthy,
}

impl Health {
    fn pass(&mut self) -> Verdict {
        let is_news = self.phase == Phase::Starting || self.failures > 0;
        self.phase = match self.phase {
            Phase::Reloading(passes) if !is_news && passes < PASSES_AFTER_RELOAD => Phase::Reloading(passes + 1),
            Phase::Starting | Phase::Running | Phase::Reloading(_) => Phase::Running,
            Phase::Stopping => Phase::Stopping,
        };
        self.failures = 0;
        if is_news { Verdict::Healthy } else { Verdict::NoNews }
    }

    fn fail(&mut self) -> Verdict {
        self.failures += 1;
        match self.phase {
            Phase::Running if self.failures < MAX_FAILURES => Verdict::Suspect,
            Phase::Running => Verdict::Unhealthy,
            _ if self.failures < MAX_FAILURES_IN_TRANSITION => Verdict::Expected,
            _ => Verdict::Unhealthy,
        }
    }

    /// Whether any check has counted yet.
    pub(super) fn is_known(&self) -> bool {
        self.phase != Phase::Starting || self.failures > 0
    }

    pub(super) fn note_stop_signal(&mut self) {
        self.allow(Phase::Stopping);
    }

    pub(super) fn note_reload_signal(&mut self) {
        self.allow(Phase::Reloading(0));
    }

    /// A command that is failing already gets no new allowance, or signals to a hung leader would prolong the hang.
    fn allow(&mut self, phase: Phase) {
        if matches!((self.phase, self.failures), (Phase::Running, 0) | (Phase::Reloading(_), _)) {
            self.phase = phase;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays passes (`+`), failures (`-`), HUP (`h`) and TERM (`!`). Returns how many more failures end the term.
    fn failures_left_after(events: &str) -> usize {
        let mut health = Health::default();
        for event in events.chars() {
            match event {
                '+' => _ = health.pass(),
                '-' => assert_ne!(health.fail(), Verdict::Unhealthy, "{events}"),
                'h' => health.note_reload_signal(),
                _ => health.note_stop_signal(),
            }
        }
        (1..1000).find(|_| health.fail() == Verdict::Unhealthy).unwrap()
    }

    #[test]
    fn a_command_that_never_becomes_healthy_does_not_lead_for_ever() {
        assert_eq!(["", "----!"].map(failures_left_after), [30, 26]);
    }

    #[test]
    fn only_failures_in_a_row_count() {
        assert_eq!(["-----+", "+--+--+", "+--"].map(failures_left_after), [3, 3, 1]);
    }

    #[test]
    fn only_a_healthy_command_gets_time_to_stop() {
        assert_eq!(["+!", "+!+", "+-!"].map(failures_left_after), [30, 30, 2]);
    }

    #[test]
    fn a_reload_has_the_long_allowance_until_the_command_has_recovered() {
        assert_eq!(["+h", "+h++++++", "+h-----h", "+h-----!", "+!h+"].map(failures_left_after), [30, 30, 25, 25, 30]);
        let unnoticed = format!("+h{}", "+".repeat(13));
        assert_eq!(["+h-----+", &unnoticed, "+-h"].map(failures_left_after), [3, 3, 2]);
    }

    /// Plays an hour of checks that take `took` seconds. Returns the start of each, its result, and whether it counts.
    fn checks(ttl: u64, has_metric: bool, took: u64, mut passes: impl FnMut(u64) -> bool) -> Vec<(u64, bool, bool)> {
        let mut now = Moment::default();
        let mut schedule = Schedule::new(now, Ttl::new(Duration::from_secs(ttl)).unwrap(), has_metric);
        let checks = std::iter::repeat_with(|| {
            let began = schedule.due().max(now);
            now = began.after(Duration::from_secs(took));
            let second = began.since(Moment::default()).as_secs();
            let has_passed = passes(second);
            (second, has_passed, schedule.record(began, now, has_passed))
        });
        checks.take_while(|(second, ..)| *second <= 3600).collect()
    }

    #[test]
    fn a_metric_adds_no_checks_with_a_ttl_of_up_to_a_minute() {
        for ttl in [3, 30, 45, 60] {
            assert_eq!(checks(ttl, true, 0, |_| true), checks(ttl, false, 0, |_| true));
        }
    }

    #[test]
    fn the_checks_for_the_metric_do_not_make_more_failures_count() {
        for (ttl, took) in [(100, 0), (300, 40), (300, 60), (3600, 7)] {
            let counted = |has_metric| checks(ttl, has_metric, took, |_| false).iter().filter(|check| check.2).count();
            assert_eq!(counted(true), counted(false), "TTL {ttl}, {took} s");
        }
    }

    #[test]
    fn a_slow_check_is_not_repeated_for_the_metric() {
        assert_eq!(checks(300, true, 40, |_| true)[1..], checks(300, false, 40, |_| true));
    }

    /// Such as `rm heartbeat`, with a program that creates this file once in each interval.
    #[test]
    fn a_check_for_progress_since_the_previous_check_does_not_end_a_healthy_term() {
        let mut removed = None;
        let mut health = Health::default();
        health.pass();
        for (second, has_passed, counts) in checks(300, true, 0, |at| removed.replace(at / 70) != Some(at / 70)) {
            match (counts, has_passed) {
                (true, true) => _ = health.pass(),
                (true, false) => assert_ne!(health.fail(), Verdict::Unhealthy, "after {second} s"),
                (false, _) => {}
            }
        }
    }

    #[test]
    fn the_interval_is_a_third_of_the_ttl_and_at_least_a_second() {
        assert_eq!([Ttl::DEFAULT, Ttl::new(Ttl::MIN).unwrap()].map(|ttl| interval(ttl).as_secs()), [10, 1]);
    }
}
