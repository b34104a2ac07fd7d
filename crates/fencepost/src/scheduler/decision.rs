//! Decides what a host does about the latest tick. The timers of all languages ask here.
//!
//! # Design
//!
//! **A host that starts after a tick begins it only if the tick was expected, and within the allowed delay.** So a
//! restart loses no run. Rejected: running the latest tick at each start, which would run a new or changed nightly job
//! at noon.
//!
//! **It looks at an undecided tick again, more and more seldom.** The host that is about to be replaced may begin the
//! tick a moment later. Rejected: watching the tick log all day, which polls on some stores.

use std::time::Duration;

const MIN_RECHECK: Duration = Duration::from_secs(1);
const MAX_RECHECK: Duration = Duration::from_secs(30);
/// After this time, no other host is about to begin the tick.
const UNDECIDED_FOR: Duration = Duration::from_secs(5 * 60);
/// How often a host looks for a request of `fencepost rerun-job` while there may be one.
const RERUN_RECHECK: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Queue for the lock, to begin the tick.
    Run,
    /// Queue for the lock, to take over if the attempt before has no success.
    StandBy,
    /// Look again after this time, which ends before the next tick.
    Wait(Duration),
    /// Sleep until the next tick.
    Skip,
}

impl Decision {
    /// A client of the service whose schedule is new must ask again in time, even if the tick needs no further look.
    pub(super) fn asking_again_within(self, limit: Option<Duration>) -> Self {
        match (self, limit) {
            (Self::Wait(pause), Some(limit)) => Self::Wait(pause.min(limit)),
            (Self::Skip, Some(pause)) => Self::Wait(pause),
            (decision, _) => decision,
        }
    }
}

/// What one look at the store has found.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look {
    pub(super) state: TickState,
    /// The tick that somebody wants to have run again.
    pub(super) requested_tick: Option<u64>,
    /// Whether a recent tick has begun and has no success.
    pub(super) has_unfinished_tick: bool,
}

impl Look {
    /// For a host that knows nothing but this state.
    pub(super) fn at(state: TickState) -> Self {
        Self { state, requested_tick: None, has_unfinished_tick: false }
    }

    /// Makes a host look again soon if a tick has failed or was missed. Otherwise a job costs no requests between ticks.
    pub(super) fn awaiting_requests(self, decision: Decision, until_next: Duration) -> Decision {
        let may_be_requested = self.has_unfinished_tick || self.state == TickState::Expected;
        decision.asking_again_within((may_be_requested && RERUN_RECHECK < until_next).then_some(RERUN_RECHECK))
    }
}

/// When a host came to a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// It started before the tick.
    Before,
    /// It started within the allowed delay.
    InTime,
    TooLate,
    /// It has had its chance to begin the tick.
    Again,
}

/// What the store says about a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TickState {
    /// The store has not answered, or was not asked.
    Unknown,
    /// It has not begun, and came before any host had the job with this schedule.
    Unexpected,
    /// It has not begun, although it should have.
    Expected,
    /// It is expected, unless a manual run succeeds that is running now.
    ManualRun,
    /// It has not begun, and a manual run has done its work.
    DoneByHand,
    AttemptsLeft,
    /// The job's one attempt has no end. Its host gives it back only if the work has not started.
    OnlyAttempt,
    /// The last of several attempts has no end. Its host gives it back whenever it stops.
    LastAttempt,
    /// It has succeeded, has failed for good, fell into a pause, or a later one has begun.
    Settled,
}

pub(super) fn decide(arrival: Arrival, state: TickState, age: Duration, until_next: Duration) -> Decision {
    use TickState::{
        AttemptsLeft, DoneByHand, Expected, LastAttempt, ManualRun, OnlyAttempt, Settled, Unexpected, Unknown,
    };
    let wait = |pause| if pause < until_next { Decision::Wait(pause) } else { Decision::Skip };
    match (arrival, state) {
        (_, Settled) => Decision::Skip,
        (_, AttemptsLeft) => Decision::StandBy,
        (Arrival::Before, _) | (Arrival::InTime, Expected) => Decision::Run,
        (_, Unknown) => wait(MIN_RECHECK * 2),
        // `LastAttempt` and `ManualRun` can reopen the tick however old it is, so only the other states time out.
        (_, Unexpected | Expected | DoneByHand | OnlyAttempt) if age >= UNDECIDED_FOR => Decision::Skip,
        (_, Unexpected | Expected | DoneByHand | OnlyAttempt | LastAttempt | ManualRun) => {
            wait((age / 2).clamp(MIN_RECHECK, MAX_RECHECK))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Arrival::*, Decision::*, TickState::*, *};

    #[test]
    fn a_host_runs_stands_by_waits_or_skips() {
        let seconds = Duration::from_secs;
        // The age is that of an hourly tick, in seconds.
        for (arrival, state, age, expected) in [
            (Before, Unknown, 0, Run),
            (Before, Unknown, 3599, Run),
            (InTime, Expected, 1, Run),
            (InTime, Expected, 3000, Run),
            (InTime, Unexpected, 0, Wait(seconds(1))),
            (InTime, Unexpected, 299, Wait(seconds(30))),
            (InTime, Unexpected, 300, Skip),
            (InTime, Settled, 1, Skip),
            (InTime, OnlyAttempt, 10, Wait(seconds(5))),
            (InTime, Unknown, 3000, Wait(seconds(2))),
            (InTime, Unknown, 3598, Skip),
            (TooLate, Expected, 20, Wait(seconds(10))),
            (TooLate, Expected, 300, Skip),
            (TooLate, AttemptsLeft, 3000, StandBy),
            (TooLate, LastAttempt, 3000, Wait(seconds(30))),
            (Again, Expected, 2, Wait(seconds(1))),
            (Again, AttemptsLeft, 1, StandBy),
            (Again, OnlyAttempt, 300, Skip),
            (Again, LastAttempt, 3570, Skip),
        ] {
            let decision = decide(arrival, state, seconds(age), seconds(3600 - age));
            assert_eq!(decision, expected, "{arrival:?}, {state:?}, {age} s");
        }
    }
}
