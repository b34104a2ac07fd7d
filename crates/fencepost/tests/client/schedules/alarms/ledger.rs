//! Says whether a job has lost work, from what has really happened. It uses no code of Fencepost. Times are seconds.

use std::collections::BTreeSet;

/// How long the clients of the service may be silent while they wait for the first run of a new schedule.
const ASKS_WITHIN: u64 = 62;
/// How long the schedule of such a client may still count after the client has left.
const LINGERS: u64 = 125;
/// A retry begins within this time of the failure.
const RETRY_WITHIN: u64 = 12;

/// A schedule with a tick at every multiple of this many seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Every(pub(super) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alarm {
    On,
    Off,
    /// The store cannot know whether work is lost.
    Either,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    /// A manual run has none.
    tick: Option<u64>,
    began: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    now: u64,
    has_retries: bool,
    /// The schedule that was deployed last.
    schedule: Option<Every>,
    /// The ticks up to this time need no run.
    covered_until: u64,
    paused_until: u64,
    running: Option<Run>,
    has_succeeded: bool,
    /// Ticks that no run began in time, and that no later run has made up for.
    missed: BTreeSet<u64>,
    /// Whether a manual run, or every run of a tick, has failed since the last success.
    has_failed: bool,
    /// The tick whose attempt has just failed, and when. Another attempt may still save it.
    failing: Option<(u64, u64)>,
    /// Whether something since the last success may or may not count as lost work.
    is_in_doubt: bool,
    /// When a client of the service last asked about the deployed schedule, if the job has such clients.
    asked: Option<u64>,
    /// When such a client last asked about a schedule that is rarer than the deployed one.
    rival_asked: Option<u64>,
    /// The schedule of the last run, or the first one that the store has learned.
    proven: Option<Every>,
}

impl Every {
    pub(super) const fn minutes(minutes: u64) -> Self {
        Self(minutes * 60)
    }

    pub(super) fn tick_after(self, time: u64) -> u64 {
        (time / self.0 + 1) * self.0
    }

    fn allowed_delay(self) -> u64 {
        (self.0 / 2).min(300)
    }
}

impl Ledger {
    pub(super) fn new(now: u64, attempts: u32) -> Self {
        Self { now, has_retries: attempts > 1, ..Self::default() }
    }

    pub(super) fn alarm(&self) -> Alarm {
        if self.now < self.paused_until {
            return Alarm::Off;
        }

        let is_retried = self.failing.is_some_and(|(tick, _)| self.running.is_some_and(|run| run.tick == Some(tick)));
        let failed_ago = self.failing.filter(|_| !is_retried).map(|(_, at)| self.now - at);
        if self.has_failed || failed_ago.is_some_and(|ago| !self.has_retries || ago > RETRY_WITHIN) {
            return Alarm::On;
        }

        let running_for = self.running.map_or(0, |run| self.now - run.began);
        let hangs = running_for > self.schedule.map_or(24 * 3600, |every| every.0);
        if !self.missed.is_empty() || hangs {
            return if self.may_expect_another_schedule() { Alarm::Either } else { Alarm::On };
        }

        let is_slow = self.schedule.is_none() && running_for > 3600;
        if self.is_in_doubt || failed_ago.is_some() || is_slow { Alarm::Either } else { Alarm::Off }
    }

    /// When the retry pause after the last failure is over.
    pub(super) fn retry_at(&self) -> Option<u64> {
        self.failing.map(|(_, at)| at + RETRY_WITHIN)
    }

    pub(super) fn pass_until(&mut self, now: u64) {
        self.now = now;
        if let Some((tick, every)) = self.due().zip(self.schedule)
            && now > tick + every.allowed_delay()
        {
            self.missed.insert(tick);
        }
        self.is_in_doubt |= self.is_unproven() && self.asked.is_some_and(|asked| now - asked > ASKS_WITHIN);
    }

    pub(super) fn deploy(&mut self, schedule: Every) {
        if self.schedule != Some(schedule) {
            // Nobody will run a tick of the old schedule that is still within its allowed delay.
            self.is_in_doubt |= self.due().is_some_and(|tick| tick <= self.now);
            self.schedule = Some(schedule);
            self.proven.get_or_insert(schedule);
            self.covered_until = self.now;
        }
    }

    /// A preview creates a job that has no schedule yet, and means nothing otherwise.
    pub(super) fn preview(&mut self, schedule: Every) {
        if self.schedule.is_none() {
            self.deploy(schedule);
        }
    }

    pub(super) fn client_asked(&mut self, at: u64) {
        self.asked = Some(at);
    }

    pub(super) fn rival_asked(&mut self, at: u64) {
        self.rival_asked = Some(at);
    }

    pub(super) fn host_left(&mut self) {
        self.is_in_doubt |= self.is_unproven();
    }

    pub(super) fn pause(&mut self, until: u64) {
        self.paused_until = until;
    }

    pub(super) fn resume(&mut self) {
        self.paused_until = self.paused_until.min(self.now);
    }

    pub(super) fn begin(&mut self, tick: Option<(u64, Every)>) {
        let (tick, schedule) = tick.unzip();
        self.proven = schedule.or(self.proven);
        self.running = Some(Run { tick, began: self.now });
        self.covered_until = self.now;
        self.has_failed |= self.failing.take_if(|(failing, _)| Some(*failing) != tick).is_some();
        // A late run of the missed tick does its work, and so does a run by the operator.
        self.missed.retain(|missed| tick.is_some_and(|tick| *missed < tick));
    }

    pub(super) fn succeed(&mut self) {
        let run = self.running.take().unwrap();
        self.missed.retain(|missed| *missed > run.began);
        // What has happened during the run may outlast it.
        self.is_in_doubt &= self.covered_until > run.began || self.is_unproven();
        self.has_failed = false;
        self.failing = None;
        self.has_succeeded = true;
    }

    pub(super) fn fail(&mut self) {
        match self.running.take().unwrap().tick {
            Some(tick) => self.failing = Some((tick, self.now)),
            None => self.has_failed |= !self.is_trial(),
        }
    }

    pub(super) fn vanish(&mut self) {
        // A trial that dies cannot record that it was one.
        self.is_in_doubt |= self.is_trial();
        self.fail();
    }

    fn is_trial(&self) -> bool {
        self.schedule.is_none() && !self.has_succeeded
    }

    fn due(&self) -> Option<u64> {
        Some(self.schedule?.tick_after(self.covered_until.max(self.paused_until)))
    }

    /// Whether only the requests of the service's clients show that the deployed schedule is more than a preview.
    fn is_unproven(&self) -> bool {
        self.asked.is_some() && self.proven != self.schedule
    }

    fn may_expect_another_schedule(&self) -> bool {
        let has_just_missed = self
            .missed
            .first()
            .zip(self.schedule)
            .is_some_and(|(tick, every)| self.now <= tick + every.allowed_delay() + LINGERS);
        // The requests don't say which schedule was deployed last, so the rarer one counts while its client keeps asking.
        let has_rival = self.rival_asked.is_some_and(|asked| self.now <= asked + LINGERS);
        self.asked.is_some() && (self.is_in_doubt || self.is_unproven() || has_just_missed || has_rival)
    }
}
