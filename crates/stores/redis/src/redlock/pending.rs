//! Releases that one server has not confirmed yet. They wait in this queue, from which one task of `cleanup.rs` sends
//! them until the server confirms them or their records have expired.

use std::collections::VecDeque;

use fencepost_core::{
    clock::Moment,
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    quorum::{ReleaseRetry, ReleaseStep},
};

/// The most pending releases for one server. Each is dropped once its record has expired, so only a server that is
/// unreachable under load comes near this limit.
const MAX_RELEASES: usize = 10_000;

/// What to delete.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    /// The records of the rounds up to this one.
    Rounds(u64),
    /// Everything that has the owner token.
    Everything,
}

#[derive(Clone, Debug)]
pub(super) struct PendingRelease {
    pub(super) name: LockName,
    pub(super) owner: Owner,
    pub(super) target: Target,
    pub(super) work: ReleaseRetry,
}

/// What the sending task does next.
#[derive(Debug)]
pub(super) enum Next {
    Send(PendingRelease),
    SleepUntil(Moment),
    /// All releases are done, and the next one will start another task.
    Stop,
}

#[derive(Debug, Default)]
pub(super) struct PendingReleases(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    releases: VecDeque<PendingRelease>,
    /// A task is sending the releases.
    at_work: bool,
}

impl PendingReleases {
    /// Adds a release. Returns whether the caller must start a task, since none is at work.
    pub(super) fn add(&self, release: PendingRelease) -> bool {
        let mut state = self.0.lock();
        if state.releases.len() == MAX_RELEASES {
            state.releases.pop_front();
        }
        state.releases.push_back(release);
        !std::mem::replace(&mut state.at_work, true)
    }

    /// Removes a release that is due, or else says when one will be.
    pub(super) fn next(&self, now: Moment) -> Next {
        let mut state = self.0.lock();
        state.releases.retain(|release| release.work.next(now) != ReleaseStep::Done);
        let due = state.releases.iter().position(|release| release.work.next(now) == ReleaseStep::Send);
        if let Some(release) = due.and_then(|place| state.releases.remove(place)) {
            return Next::Send(release);
        }
        let waits = state.releases.iter().filter_map(|release| match release.work.next(now) {
            ReleaseStep::Wait(until) => Some(until),
            _ => None,
        });
        let earliest = waits.min();
        state.at_work = earliest.is_some();
        earliest.map_or(Next::Stop, Next::SleepUntil)
    }

    /// Drops all releases. The caller must end its task.
    pub(super) fn clear(&self) {
        *self.0.lock() = State::default();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_release_is_repeated_until_it_is_done() {
        let pending = PendingReleases::default();
        let at = |millis: u64| Moment::from_nanos(millis * 1_000_000);
        let release = PendingRelease {
            name: LockName::new("x").unwrap(),
            owner: Owner::random().unwrap(),
            target: Target::Everything,
            work: ReleaseRetry::begin(at(0), Duration::from_secs(30), true),
        };

        pending.add(release);
        let Next::Send(mut release) = pending.next(at(0)) else { panic!("it is due at once") };
        release.work.answered(at(1), true);
        pending.add(release);
        let Next::SleepUntil(until) = pending.next(at(1)) else { panic!("a second look") };
        assert!(until > at(1));

        let Next::Send(mut release) = pending.next(until) else { panic!("it is due then") };
        release.work.answered(until, true);
        pending.add(release);
        assert!(matches!(pending.next(until), Next::Stop) && !pending.0.lock().at_work);
    }
}
