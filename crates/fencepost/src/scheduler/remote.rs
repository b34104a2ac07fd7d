//! Decides for a timer in another process, which asks the service what to do next.
//!
//! # Design
//!
//! **The timer sends what it remembers with each request.** So any service can answer, also after a restart. Rejected:
//! sending it the facts and letting it decide, which takes a copy of [`decide`](super::decision::decide) in each
//! language.

use std::time::Duration;

use fencepost_core::{clock::wall_unix_ms, error::Error, purpose::Purpose};

use super::{
    call::ScheduledCall,
    decision::{Arrival, Decision, Look, TickState},
    latest::Outlook,
    scheduled::Scheduled,
    settings::Settings,
    timer::HEAD_START,
};

/// The pause before a host stands by for a tick that it has asked for already, which keeps it from spinning.
const STAND_BY_AFTER: Duration = Duration::from_secs(1);

/// For the service: what the timer of a client remembers.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct RemoteTimer {
    pub started_unix_ms: u64,
    /// The latest tick for which it has got an answer from `begin`.
    pub handled_tick_unix_ms: Option<u64>,
    pub last_run: Option<LastRun>,
    /// How long a tick may wait for this host's run of an earlier one.
    pub wait: Option<Duration>,
}

/// For the service: the latest run of a [`RemoteTimer`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct LastRun {
    pub ended_unix_ms: u64,
    pub has_failed: bool,
}

/// For the service: what a [`RemoteTimer`] does next.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Begin { tick_unix_ms: u64, after: Duration },
    AskAgain { after: Duration },
}

impl<P: Purpose> Scheduled<P> {
    /// Returns the timer's next step, and a warning if it has missed the latest tick. There is no `outlook` if this
    /// host refuses the job.
    #[doc(hidden)]
    pub fn step_of(&self, timer: &RemoteTimer, outlook: Option<&Outlook>) -> Result<(Step, Option<String>), Error> {
        let settings = &self.settings;
        let now = wall_unix_ms(&*settings.client.clock);
        let ticks @ (latest, next) = settings.ticks_around(now)?;
        let arrival = timer.arrival(settings, latest);
        let (look, ask_again) = match outlook {
            // As in `Timer`, the call reads the tick log, and reports what is wrong with it.
            _ if arrival == Arrival::Before => (Look::at(TickState::Unknown), None),
            Some(outlook) if outlook.tick_unix_ms == latest => (outlook.look, outlook.ask_again),
            Some(_) => (Look::at(TickState::Unknown), None), // a tick has come since the store was asked
            None => (Look::at(TickState::Settled), None),
        };

        let decision = settings.decide(arrival, look.state, ticks).asking_again_within(ask_again);
        let step = match (look.awaiting_requests(decision, between(now, next)), look.requested_tick) {
            (Decision::Wait(_) | Decision::Skip, Some(tick_unix_ms)) => {
                Step::Begin { tick_unix_ms, after: Duration::ZERO }
            }
            (decision, _) => timer.step(decision, arrival, ticks, now),
        };
        Ok((step, settings.missed_tick_warning(arrival, look.state, latest)))
    }

    /// Like [`call`](Self::call), for a timer that may name its tick. Once that has come, the call belongs to the
    /// latest tick, however near the next one is, unless somebody has asked for the named one to run again.
    #[doc(hidden)]
    pub async fn call_for(&self, tick_unix_ms: Option<u64>) -> Result<ScheduledCall, Error> {
        let now = wall_unix_ms(&*self.settings.client.clock);
        if tick_unix_ms.is_none_or(|tick| now < tick) {
            return self.call().await;
        }
        self.check()?;
        let (latest, _) = self.settings.ticks_around(now)?;
        if let Some(earlier) = tick_unix_ms.filter(|tick| *tick < latest)
            && self.settings.tick_log.read().await?.is_some_and(|tick_log| tick_log.was_requested(earlier))
        {
            return Ok(ScheduledCall::again(self.settings.clone(), earlier, None));
        }
        Ok(ScheduledCall::new(self.settings.clone(), latest))
    }
}

impl RemoteTimer {
    fn arrival(&self, settings: &Settings, tick_unix_ms: u64) -> Arrival {
        if self.has_had_its_chance(tick_unix_ms) {
            Arrival::Again
        } else if tick_unix_ms > self.started_unix_ms {
            Arrival::Before
        } else {
            settings.arrival_after(tick_unix_ms, self.started_unix_ms)
        }
    }

    /// Whether the host has asked for the tick, or its own run has kept the tick waiting for too long.
    fn has_had_its_chance(&self, tick_unix_ms: u64) -> bool {
        let waited = self.last_run.map_or(Duration::ZERO, |run| between(tick_unix_ms, run.ended_unix_ms));
        let is_handled = self.handled_tick_unix_ms.is_some_and(|handled| tick_unix_ms <= handled);
        is_handled || self.wait.is_some_and(|wait| waited > wait)
    }

    fn step(&self, decision: Decision, arrival: Arrival, (latest, next): (u64, u64), now: u64) -> Step {
        let failed_unix_ms = self.last_run.filter(|run| run.has_failed).map(|run| run.ended_unix_ms);
        let head_start = failed_unix_ms.map_or(Duration::ZERO, |_| HEAD_START.min(between(latest, next) / 4));

        match decision {
            Decision::Wait(after) => Step::AskAgain { after },
            Decision::Skip => Step::Begin { tick_unix_ms: next, after: between(now, next) + head_start },
            Decision::Run | Decision::StandBy => {
                let after = match failed_unix_ms.filter(|failed| *failed >= latest) {
                    Some(failed) => head_start.saturating_sub(between(failed, now)),
                    None if arrival == Arrival::Again => STAND_BY_AFTER,
                    None => head_start.saturating_sub(between(latest, now)),
                };
                Step::Begin { tick_unix_ms: latest, after }
            }
        }
    }
}

/// Zero if `to_unix_ms` is the earlier one.
fn between(from_unix_ms: u64, to_unix_ms: u64) -> Duration {
    Duration::from_millis(to_unix_ms.saturating_sub(from_unix_ms))
}

#[cfg(test)]
mod tests {
    use super::{Arrival::*, Decision::*, *};

    const TIMER: RemoteTimer =
        RemoteTimer { started_unix_ms: 0, handled_tick_unix_ms: None, last_run: None, wait: None };

    fn after_run(ended_unix_ms: u64, has_failed: bool) -> RemoteTimer {
        RemoteTimer { last_run: Some(LastRun { ended_unix_ms, has_failed }), ..TIMER }
    }

    #[test]
    fn a_host_that_has_failed_lets_the_others_go_first() {
        // The latest tick was 200 ms ago.
        for (timer, decision, arrival, next, (tick_unix_ms, after_ms)) in [
            (TIMER, Run, Before, 120_000, (60_000, 0)),
            (TIMER, Skip, Again, 120_000, (120_000, 59_800)),
            (TIMER, StandBy, TooLate, 120_000, (60_000, 0)),
            (TIMER, StandBy, Again, 120_000, (60_000, 1000)),
            (after_run(500, false), Run, Before, 120_000, (60_000, 0)),
            (after_run(500, true), Run, Before, 120_000, (60_000, 800)),
            (after_run(500, true), Run, Before, 61_000, (60_000, 50)),
            (after_run(60_100, true), StandBy, Again, 120_000, (60_000, 900)),
            (after_run(60_100, true), Skip, Again, 120_000, (120_000, 60_800)),
        ] {
            let expected = Step::Begin { tick_unix_ms, after: Duration::from_millis(after_ms) };
            assert_eq!(timer.step(decision, arrival, (60_000, next), 60_200), expected, "{timer:?}, {decision:?}");
        }
    }

    #[test]
    fn a_tick_waits_for_the_run_of_an_earlier_one_only_as_long_as_the_timer_allows() {
        let is_passed_over = |wait_ms: Option<u64>| {
            let timer = RemoteTimer { wait: wait_ms.map(Duration::from_millis), ..after_run(60_150, false) };
            timer.has_had_its_chance(60_000)
        };
        assert_eq!([None, Some(150), Some(149)].map(is_passed_over), [false, false, true]);
    }
}
