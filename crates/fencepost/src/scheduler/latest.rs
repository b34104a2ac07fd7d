//! Works out the [`TickState`] of the latest tick, from which [`decide`] tells a host what to do.
//!
//! The tick log gives the state, and the job's record refines it, because only the record knows about manual runs and
//! about a schedule that was loaded but has not run yet. Both reads have a time limit, so a slow store blocks no timer.

use std::time::Duration;

use fencepost_core::{
    clock::{self, instant, wall_unix_ms},
    error::Error,
    future::boxed,
    purpose::Purpose,
};

use super::{
    decision::{Arrival, Decision, Look, TickState, decide},
    scheduled::Scheduled,
    settings::Settings,
};
use crate::jobs::{
    Job, Jobs, Outcome, Run, is_refusal,
    tick_log::{AttemptNumber, Entry, SkipReason},
};

/// How long a look at the tick log or at the job's record waits for the store.
const LOOK_WITHIN: Duration = Duration::from_secs(2);
/// No manual run fits between a tick and a call that comes this soon, which saves that call a request.
const PUNCTUAL_MS: u64 = 1000;

/// Whether a client that has just started should take part in the latest tick. Returned by [`Scheduled::latest_tick`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LatestTick {
    /// The tick has begun, has not succeeded, and has attempts left, so join it.
    Joinable,
    /// The tick cannot be joined now, but that may change. Ask again after this time, which ends before the next tick.
    Undecided(Duration),
    /// There is nothing left to do for this tick, so wait for the next one.
    Over,
}

/// For the service: the state of the latest tick, and what it means for a client whose start is not known.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct Outlook {
    /// What any client does.
    pub latest: LatestTick,
    /// Whether a client that has started after the tick begins it.
    pub catch_up: bool,
    /// The warning for such a client, if it is too late.
    pub missed: Option<String>,
    pub(super) tick_unix_ms: u64,
    pub(super) look: Look,
    pub(super) ask_again: Option<Duration>,
}

impl<P: Purpose> Scheduled<P> {
    /// Checks whether a client that starts now should join the latest tick. You only need this to write your own timer.
    ///
    /// If the store does not answer within 2 s, the result is [`LatestTick::Undecided`].
    ///
    /// # Cancel safety
    /// This call is cancel safe, because it only reads.
    pub async fn latest_tick(&self) -> LatestTick {
        let settings = &self.settings;
        let Ok(ticks) = settings.ticks_around(wall_unix_ms(&*settings.client.clock)) else { return LatestTick::Over };
        LatestTick::of(settings.decide(Arrival::Again, settings.look(ticks.0).await.state, ticks))
    }

    /// Like [`latest_tick`](Self::latest_tick), and records that a client has asked about this schedule. That creates a
    /// new job. An existing one gets the schedule only while the client asks again as often as it is told to.
    #[doc(hidden)]
    pub async fn outlook(&self) -> Result<Outlook, Error> {
        let settings = &self.settings;
        let now = wall_unix_ms(&*settings.client.clock);
        let ticks @ (latest, next) = settings.ticks_around(now)?;
        let (look @ Look { state, .. }, ask_again) = settings.load_and_look(latest, None).await?;
        let ask_again = ask_again.filter(|pause| *pause < Duration::from_millis(next - now));
        let decision = settings.decide(Arrival::Again, state, ticks).asking_again_within(ask_again);

        let arrival = settings.arrival_after(latest, now);
        Ok(Outlook {
            latest: LatestTick::of(decision),
            catch_up: settings.decide(arrival, state, ticks) == Decision::Run,
            missed: settings.missed_tick_warning(arrival, state, latest),
            tick_unix_ms: latest,
            look,
            ask_again,
        })
    }

    /// For `fencepost cron --run`: the attempt that a manual run of this tick sees.
    #[doc(hidden)]
    pub async fn manual_attempt(&self, tick_unix_ms: u64) -> u32 {
        let Settings { client, tick_log, attempts, .. } = &self.settings;
        match clock::within(&*client.clock, LOOK_WITHIN, tick_log.read()).await {
            Some(Ok(found)) => self
                .settings
                .next_attempt(tick_unix_ms, found.unwrap_or_default().find(tick_unix_ms))
                .await
                .shown(*attempts),
            _ => *attempts, // work on the tick may have begun
        }
    }
}

impl LatestTick {
    fn of(decision: Decision) -> Self {
        match decision {
            Decision::Run | Decision::StandBy => Self::Joinable,
            Decision::Wait(pause) => Self::Undecided(pause),
            Decision::Skip => Self::Over,
        }
    }
}

impl Settings {
    pub(super) fn decide(&self, arrival: Arrival, state: TickState, (latest, next): (u64, u64)) -> Decision {
        let now = wall_unix_ms(&*self.client.clock);
        let age = Duration::from_millis(now.saturating_sub(latest));
        decide(arrival, state, age, Duration::from_millis(next.saturating_sub(now)))
    }

    /// The arrival of a host that has started at the tick or after it.
    pub(super) fn arrival_after(&self, tick_unix_ms: u64, started_unix_ms: u64) -> Arrival {
        let delay = Duration::from_millis(started_unix_ms.saturating_sub(tick_unix_ms));
        if delay <= self.allowed_delay_of(tick_unix_ms) { Arrival::InTime } else { Arrival::TooLate }
    }

    /// The warning of a host that has started too late for a tick that no other host has begun.
    pub(super) fn missed_tick_warning(&self, arrival: Arrival, state: TickState, tick_unix_ms: u64) -> Option<String> {
        (arrival == Arrival::TooLate && state == TickState::Expected).then(|| {
            format!(
                "{:?} has missed the tick {}, because no host ran it and this one started after the allowed delay of \
                 {:?}; set a longer allowed delay if you want such ticks to be caught up",
                self.name,
                instant(tick_unix_ms),
                self.allowed_delay_of(tick_unix_ms)
            )
        })
    }

    /// Reads the tick's state, and notes this host's schedule in the job's record, since it can be new even if the tick
    /// needs no run. A client of the service has no `started_unix_ms`, and the second result tells it how soon it must
    /// ask again so that its schedule keeps counting. The only error is that this host refuses the job.
    pub(super) async fn load_and_look(
        &self,
        tick_unix_ms: u64,
        started_unix_ms: Option<u64>,
    ) -> Result<(Look, Option<Duration>), Error> {
        let look @ Look { state, .. } = self.look(tick_unix_ms).await;
        if state == TickState::Unknown {
            return Ok((look, None));
        }

        let clock = &*self.client.clock;
        let load = async {
            let jobs = Jobs { client: self.client.clone() };
            let job = jobs.note_loaded(&self.name, &self.schedule, self.allowed_delay, started_unix_ms).await?;
            let ask_again = job.ask_again_after(&self.schedule, wall_unix_ms(clock));
            Ok::<_, Error>((self.refine_by_record(state, tick_unix_ms, &jobs, job).await?, ask_again))
        };
        let state = match clock::within(clock, LOOK_WITHIN, boxed(load)).await {
            Some(Ok((state, ask_again))) => return Ok((Look { state, ..look }, ask_again)),
            Some(Err(error)) if is_refusal(&error) => return Err(error),
            // Without the record, the tick log's state stands if it calls for a run, which must not be held up.
            _ if matches!(state, TickState::Expected | TickState::AttemptsLeft) => state,
            Some(Err(error)) if error.is_worth_waiting_out() => TickState::Unknown,
            None => TickState::Unknown,
            // Waiting cannot fix this error. The first run reports it, when it tries to write the record.
            Some(_) => state,
        };
        Ok((Look { state, ..look }, None))
    }

    /// Fails if this host refuses the job because of its time zone. Returns `false` if the store has not answered.
    pub(super) async fn check_zone(&self) -> Result<bool, Error> {
        if !self.schedule.is_zone_implied() {
            return Ok(true);
        }
        let clock = &*self.client.clock;
        let jobs = Jobs { client: self.client.clone() };
        // A slow or damaged record must not hold up a run.
        let Some(Ok(job)) = clock::within(clock, LOOK_WITHIN, boxed(jobs.read_once(&self.name))).await else {
            return Ok(false);
        };
        jobs.check_zone(&job, &self.schedule, wall_unix_ms(clock)).await.map(|()| true)
    }

    /// Adds what the record knows about a tick that has not begun: whether a timer expected it, and any manual runs.
    async fn refine_by_record(
        &self,
        state: TickState,
        tick_unix_ms: u64,
        jobs: &Jobs,
        mut job: Job,
    ) -> Result<TickState, Error> {
        match state {
            TickState::Expected => {}
            TickState::Unexpected if job.was_loaded_before(&self.schedule, tick_unix_ms) => {}
            _ => return Ok(state),
        }

        let has_manual_run = |job: &Job, outcome| self.manual_runs(job, tick_unix_ms).any(|run| run.outcome == outcome);
        if has_manual_run(&job, Outcome::Running) {
            job = jobs.get(self.name.as_str()).await?; // that run may have vanished
        }

        Ok(if has_manual_run(&job, Outcome::Succeeded) {
            TickState::DoneByHand
        } else if has_manual_run(&job, Outcome::Running) {
            TickState::ManualRun
        } else {
            TickState::Expected
        })
    }

    /// Numbers the attempt after `previous`. Manual runs are not in the tick log, so the first attempt looks for them
    /// in the record. They count like stopped runs, which use up no attempt but show that the work has begun.
    pub(super) async fn next_attempt(&self, tick_unix_ms: u64, previous: Option<&Entry>) -> AttemptNumber {
        let clock = &*self.client.clock;
        let mut attempt = AttemptNumber::after(previous);
        if self.attempts > 1 && attempt.shown(self.attempts) == 1 && wall_unix_ms(clock) >= tick_unix_ms + PUNCTUAL_MS {
            let jobs = Jobs { client: self.client.clone() };
            // A slow record must not hold up a run.
            if let Some(Ok(job)) = clock::within(clock, LOOK_WITHIN, boxed(jobs.read(&self.name))).await {
                attempt.stops = self.manual_runs(&job, tick_unix_ms).count() as u32;
            }
        }
        attempt
    }

    /// The manual runs that began between this tick and the next.
    fn manual_runs<'a>(&self, job: &'a Job, tick_unix_ms: u64) -> impl Iterator<Item = &'a Run> {
        let interval = tick_unix_ms..self.schedule.next_tick(tick_unix_ms).unwrap_or(u64::MAX);
        job.runs.iter().filter(move |run| run.tick_unix_ms.is_none() && interval.contains(&run.started_unix_ms))
    }

    pub(super) async fn look(&self, tick_unix_ms: u64) -> Look {
        let clock = &*self.client.clock;
        let tick_log = match clock::within(clock, LOOK_WITHIN, self.tick_log.patient_for(Duration::ZERO).read()).await {
            Some(Ok(tick_log)) => tick_log.unwrap_or_default(),
            // Waiting cannot fix this error, so skip the tick. The call for the next one reports the error.
            Some(Err(error)) if !error.is_worth_waiting_out() => return Look::at(TickState::Settled),
            _ => return Look::at(TickState::Unknown),
        };
        let now = wall_unix_ms(clock);
        let state = match tick_log.admit(tick_unix_ms, now, self.attempts).map_err(|skipped| skipped.reason) {
            Ok(Some(_)) => TickState::AttemptsLeft,
            Ok(None) if tick_log.expects(tick_unix_ms, &self.schedule) => TickState::Expected,
            Ok(None) => TickState::Unexpected,
            Err(SkipReason::Running) if self.attempts > 1 => TickState::LastAttempt,
            Err(SkipReason::Running) => TickState::OnlyAttempt,
            Err(_) => TickState::Settled,
        };
        Look {
            state,
            requested_tick: tick_log.requested_tick(now),
            has_unfinished_tick: tick_log.has_unfinished_tick(),
        }
    }

    fn allowed_delay_of(&self, tick_unix_ms: u64) -> Duration {
        self.allowed_delay.unwrap_or_else(|| Duration::from_millis(self.schedule.usual_delay_ms(tick_unix_ms)))
    }
}
