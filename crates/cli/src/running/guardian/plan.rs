//! Decides when the guardian sends which signal to the command: a pure state machine, with times in and steps out.

use std::time::Duration;

use fencepost::clock::Moment;

use crate::arguments::OnLost;

/// How long the guardian tries to kill processes that do not die.
pub(crate) const KILLING_LASTS: Duration = Duration::from_secs(5);
/// How often the guardian repeats the KILL during that time.
const KILL_AGAIN_AFTER: Duration = Duration::from_millis(5);
/// The longest time between TERM and KILL after the supervisor was killed.
const ORPHAN_GRACE: Duration = Duration::from_secs(2);
/// The guardian starts to kill at most this long before the deadline, since killing takes time.
const KILL_AHEAD: Duration = Duration::from_millis(250);

/// What the guardian must do now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Ask the whole tree to end.
    Term,
    /// Kill the whole tree.
    Kill,
    /// Report the processes that did not die.
    GiveUp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The command runs.
    Running,
    /// The command ended by itself. The processes that it left behind may finish.
    Lingering { until: Option<Moment> },
    /// TERM was sent.
    Ending { kill_at: Moment },
    /// KILL is being sent.
    Killing { next: Moment, give_up_at: Moment },
}

/// The guardian's plan.
#[derive(Debug)]
pub(crate) struct Plan {
    on_lost: OnLost,
    grace: Duration,
    linger: Option<Duration>,
    deadline: Option<Moment>,
    phase: Phase,
    for_the_lease: bool,
    is_stopped: bool,
    ends_with_supervisor: bool,
}

impl Plan {
    /// A plan for a command that starts now, under a lease that ends at `deadline`.
    pub(crate) fn new(on_lost: OnLost, grace: Duration, deadline: Option<Moment>) -> Self {
        Self {
            on_lost,
            grace,
            linger: Some(grace),
            deadline,
            phase: Phase::Running,
            for_the_lease: false,
            is_stopped: false,
            ends_with_supervisor: false,
        }
    }

    /// Sets whether the lease ends as soon as the process that renews it is gone.
    pub(crate) fn ending_with_supervisor(self, ends_with_supervisor: bool) -> Self {
        Self { ends_with_supervisor, ..self }
    }

    /// Sets how long processes may outlive the command. With `None`, they may for as long as the lease lasts.
    pub(crate) fn lingering_for(self, linger: Option<Duration>) -> Self {
        Self { linger, ..self }
    }

    /// Whether the command may start. It may not if the lease has ended, or if the guardian would have to end it at
    /// once.
    pub(crate) fn may_start(&self, now: Moment) -> bool {
        [self.term_by(), self.kill_by(), self.deadline].into_iter().flatten().all(|by| now < by)
    }

    /// Records that the lease was extended.
    pub(crate) fn extend(&mut self, deadline: Moment) {
        self.deadline = Some(deadline);
    }

    /// Records that the lease is lost for certain. Returns the step that is due at once.
    pub(crate) fn lost(&mut self, now: Moment) -> Option<Step> {
        if self.on_lost == OnLost::Ignore {
            return None;
        }
        self.for_the_lease |= self.phase == Phase::Running;
        self.note_stop();
        self.end(now, self.grace)
    }

    /// Records that the process that renews the lease is gone. Returns the step that is due at once.
    pub(crate) fn orphaned(&mut self, now: Moment) -> Option<Step> {
        if self.on_lost == OnLost::Ignore {
            self.on_lost = OnLost::Term; // `ignore` covers a loss, not the supervisor's death
        }
        // If the lock is free already, another client can get it at once. Then the command gets no grace.
        let grace = if self.ends_with_supervisor { Duration::ZERO } else { self.grace.min(ORPHAN_GRACE) };
        self.note_stop();
        self.end(now, grace)
    }

    /// Records that the command has ended, but some of its processes still run. Returns whether this changes the phase.
    pub(crate) fn left_behind(&mut self, now: Moment) -> bool {
        let was_running = self.phase == Phase::Running;
        if was_running {
            self.phase = Phase::Lingering { until: self.linger.map(|linger| now.after(linger)) };
        }
        was_running
    }

    /// Lets the processes that outlive the command go on for only the grace time, from now or from the command's end.
    pub(crate) fn limit_lingering(&mut self, now: Moment) {
        self.linger = Some(self.grace);
        if let Phase::Lingering { until } = &mut self.phase {
            until.get_or_insert(now.after(self.grace));
        }
    }

    /// Records that a signal has asked the run to end.
    pub(crate) fn interrupted(&mut self, now: Moment) {
        self.note_stop();
        self.limit_lingering(now);
    }

    /// Whether a signal, the lease or the supervisor's death has stopped the run before it began to end by itself.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(crate) fn grace(&self) -> Duration {
        self.grace
    }

    /// Whether the command has ended, and its other processes may still go on.
    pub(crate) fn is_lingering(&self) -> bool {
        matches!(self.phase, Phase::Lingering { .. })
    }

    /// Whether the guardian has begun to end the processes.
    pub(crate) fn is_ending(&self) -> bool {
        matches!(self.phase, Phase::Ending { .. } | Phase::Killing { .. })
    }

    /// Stops waiting for the processes that have outlived the command. Returns the step that is due at once.
    pub(crate) fn end_leftovers(&mut self, now: Moment) -> Option<Step> {
        self.end(now, self.grace)
    }

    /// Whether the guardian ended the command because the lease was lost or about to end.
    pub(crate) fn is_for_the_lease(&self) -> bool {
        self.for_the_lease
    }

    /// Whether the lease's deadline is still to come.
    pub(crate) fn is_in_time(&self, now: Moment) -> bool {
        self.deadline.is_some_and(|deadline| now < deadline)
    }

    /// When to ask [`due`](Plan::due) again; `None` while nothing happens by itself.
    pub(crate) fn wake_at(&self) -> Option<Moment> {
        let own = match self.phase {
            Phase::Running => self.term_by(),
            Phase::Lingering { until } => until.into_iter().chain(self.term_by()).min(),
            Phase::Ending { kill_at } => Some(kill_at),
            Phase::Killing { next, .. } => return Some(next),
        };
        [own, self.kill_by()].into_iter().flatten().min()
    }

    /// Returns the step that is due now, and records it as done.
    pub(crate) fn due(&mut self, now: Moment) -> Option<Step> {
        let passed = |at: Option<Moment>| at.is_some_and(|at| now >= at);
        if let Phase::Killing { next, give_up_at } = self.phase {
            if now >= give_up_at {
                return Some(Step::GiveUp);
            }
            if now >= next {
                self.phase = Phase::Killing { next: now.after(KILL_AGAIN_AFTER), give_up_at };
                return Some(Step::Kill);
            }
            return None;
        }

        let in_danger = passed(self.kill_by());
        if in_danger || passed(self.term_by()) {
            self.note_stop();
        }
        let grace_over = matches!(self.phase, Phase::Ending { kill_at } if now >= kill_at);
        if in_danger || grace_over {
            self.for_the_lease |= in_danger && self.phase == Phase::Running;
            self.phase = Phase::Killing { next: now.after(KILL_AGAIN_AFTER), give_up_at: now.after(KILLING_LASTS) };
            return Some(Step::Kill);
        }

        match self.phase {
            Phase::Running if passed(self.term_by()) => {
                self.for_the_lease = true;
                self.end(now, self.grace)
            }
            Phase::Lingering { until } if passed(until) || passed(self.term_by()) => self.end(now, self.grace),
            _ => None,
        }
    }

    fn note_stop(&mut self) {
        self.is_stopped |= matches!(self.phase, Phase::Running | Phase::Lingering { .. });
    }

    /// Starts to end the command: KILL follows after `grace`. A later call can only move the KILL to an earlier time.
    fn end(&mut self, now: Moment, grace: Duration) -> Option<Step> {
        if let Phase::Ending { kill_at } = &mut self.phase {
            *kill_at = now.after(grace).min(*kill_at);
        }
        if !matches!(self.phase, Phase::Running | Phase::Lingering { .. }) {
            return None;
        }
        let warned = self.on_lost != OnLost::Kill;
        self.phase = Phase::Ending { kill_at: if warned { now.after(grace) } else { now } };
        warned.then_some(Step::Term)
    }

    fn term_by(&self) -> Option<Moment> {
        (self.on_lost == OnLost::Term).then(|| self.deadline.map(|deadline| before(deadline, self.grace))).flatten()
    }

    pub(crate) fn kill_by(&self) -> Option<Moment> {
        let ahead = KILL_AHEAD.min(self.grace / 4);
        (self.on_lost != OnLost::Ignore).then(|| self.deadline.map(|deadline| before(deadline, ahead))).flatten()
    }
}

fn before(moment: Moment, span: Duration) -> Moment {
    let span = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
    Moment::from_nanos(moment.as_nanos().saturating_sub(span))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Moment {
        Moment::from_nanos(millis * 1_000_000)
    }

    fn plan(on_lost: OnLost) -> Plan {
        Plan::new(on_lost, Duration::from_millis(400), Some(at(10_000)))
    }

    #[test]
    fn a_grace_that_has_begun_ends_with_a_lock_that_ends_with_its_supervisor() {
        let mut plan = plan(OnLost::Term).ending_with_supervisor(true);
        assert_eq!((plan.due(at(9_600)), plan.orphaned(at(9_610))), (Some(Step::Term), None));
        assert_eq!(plan.due(at(9_610)), Some(Step::Kill));
    }

    #[test]
    fn the_command_is_asked_one_grace_before_the_lease_ends_and_killed_before_it_does() {
        let mut plan = plan(OnLost::Term);
        assert_eq!((plan.due(at(9_599)), plan.wake_at()), (None, Some(at(9_600))));
        assert_eq!((plan.due(at(9_600)), plan.wake_at()), (Some(Step::Term), Some(at(9_900))));
        assert_eq!(plan.due(at(9_900)), Some(Step::Kill));
        assert!(plan.is_for_the_lease());
        assert_eq!(plan.due(at(9_905)), Some(Step::Kill));
        assert_eq!(plan.due(at(14_900)), Some(Step::GiveUp));
    }

    #[test]
    fn leftover_processes_get_their_grace_before_the_lease_ends() {
        let mut plan = plan(OnLost::Term);
        plan.left_behind(at(9_550));
        assert_eq!((plan.wake_at(), plan.due(at(9_600))), (Some(at(9_600)), Some(Step::Term)));
        assert!(!plan.is_for_the_lease(), "the command itself has ended in time");
    }

    #[test]
    fn no_command_starts_if_it_would_have_to_end_at_once_or_has_no_lock() {
        for (on_lost, last) in [(OnLost::Term, 9_599), (OnLost::Kill, 9_899), (OnLost::Ignore, 9_999)] {
            let plan = plan(on_lost);
            assert_eq!((plan.may_start(at(last)), plan.may_start(at(last + 1))), (true, false), "{on_lost:?}");
        }
        assert!(Plan::new(OnLost::Term, Duration::from_secs(1), None).may_start(at(u64::MAX / 1_000_000)));
    }

    #[test]
    fn a_renewal_puts_the_end_off_until_term_was_sent() {
        let mut plan = plan(OnLost::Term);
        plan.extend(at(20_000));
        assert_eq!(plan.due(at(19_599)), None);
        assert_eq!(plan.due(at(19_600)), Some(Step::Term));
        plan.extend(at(30_000));
        assert_eq!(plan.due(at(20_000)), Some(Step::Kill));
    }

    #[test]
    fn kill_comes_without_a_warning_and_ignore_never() {
        let mut kill = plan(OnLost::Kill);
        assert_eq!(kill.wake_at(), Some(at(9_900)));
        assert_eq!(kill.due(at(9_900)), Some(Step::Kill));
        let mut ignore = plan(OnLost::Ignore);
        assert_eq!(ignore.lost(at(1)), None);
        assert_eq!((ignore.wake_at(), ignore.due(at(20_000))), (None, None));
    }

    #[test]
    fn a_dead_supervisor_ends_the_command_with_every_value_of_on_lost() {
        for (on_lost, first) in
            [(OnLost::Term, Some(Step::Term)), (OnLost::Kill, None), (OnLost::Ignore, Some(Step::Term))]
        {
            let mut plan = plan(on_lost);
            assert_eq!(plan.orphaned(at(1_000)), first);
            assert_eq!(plan.orphaned(at(1_100)), None, "asked once");
            assert_eq!(plan.due(at(1_400)), Some(Step::Kill), "{on_lost:?}");
        }
    }

    #[test]
    fn leftover_processes_may_finish_then_get_term_then_kill() {
        let mut plan = Plan::new(OnLost::Term, Duration::from_millis(400), None);
        plan.left_behind(at(0));
        assert_eq!(plan.wake_at(), Some(at(400)));
        assert_eq!(plan.due(at(400)), Some(Step::Term));
        assert_eq!(plan.due(at(800)), Some(Step::Kill));
        assert!(!plan.is_for_the_lease());
    }

    #[test]
    fn background_processes_without_a_limit_still_end_before_the_lease() {
        let mut plan = plan(OnLost::Term).lingering_for(None);
        plan.left_behind(at(0));
        assert_eq!((plan.due(at(9_599)), plan.wake_at()), (None, Some(at(9_600))));
        assert_eq!((plan.due(at(9_600)), plan.due(at(9_900))), (Some(Step::Term), Some(Step::Kill)));
    }

    #[test]
    fn after_a_pause_past_the_deadline_there_is_no_grace() {
        assert_eq!(plan(OnLost::Term).due(at(60_000)), Some(Step::Kill));
    }
}
