//! `--health-check`: decides when a leader that is alive no longer works.
//!
//! # Design
//!
//! **All timings follow from the TTL.** The TTL already says how long the user can live with a dead leader, so three
//! failures at a third of the TTL replace a hung leader about as fast. With the default TTL, those are also the period
//! and the threshold of a liveness probe in Kubernetes. Rejected: four more options, as such a probe has.
//!
//! **A start and a graceful stop have a long allowance, but not an endless one.** Servers fail their checks while they
//! load data, and again while they finish their requests. Without a limit, a command that hangs in either phase would
//! lead for ever.

use std::time::Duration;

use fencepost::{
    Efficiency, Ttl,
    clock::{BootClock, Clock},
    election::Leadership,
};

use crate::{
    acquiring::any_lease::{AnyLease, GrantInfo},
    output::{display, exit},
    running::supervisor::{Probe, ProbeFailure, Supervisor},
};

/// One slow reply or a reload must not cost the lead.
const MAX_FAILURES: u32 = 3;
/// The limit while the command starts or stops. It is 5 minutes with the default TTL, well above the 90 s that systemd
/// allows for either.
const MAX_FAILURES_IN_TRANSITION: u32 = 30;
/// The interval is also the timeout, and a busy host can need this long to start a shell and `curl`.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The time between the starts of two checks, and the timeout of each.
pub(super) fn interval(ttl: Ttl) -> Duration {
    (ttl.get() / 3).max(MIN_INTERVAL)
}

/// The checks of one term.
pub(super) struct HealthCheck<'a> {
    pub(super) supervisor: &'a Supervisor<'a>,
    pub(super) probe: &'a Probe<'a>,
}

impl HealthCheck<'_> {
    /// Completes when the leader must give up, with the reason for people and the last failure.
    pub(super) async fn until_unhealthy(&self, leadership: &Leadership<Efficiency>) -> (String, ProbeFailure) {
        let grant = GrantInfo { term: Some(leadership.term()), ..leadership.lease().grant_info() };
        let interval = interval(self.supervisor.locked.lease_flags.ttl);
        let mut health = Health::default();
        let mut due = BootClock.now().after(interval);

        loop {
            BootClock.sleep_until(due).await;
            due = BootClock.now().after(interval);
            let result = self.probe.run(grant.clone(), interval).await;
            if self.supervisor.is_asked_to_end() {
                health.note_stop_signal();
            }

            match result {
                Ok(()) => {
                    if health.pass() {
                        self.log("the health check passes");
                    }
                }
                Err(failure @ ProbeFailure::GuardianDied) => return (failure.to_string(), failure),
                Err(failure) => match health.fail() {
                    Verdict::Expected => {}
                    Verdict::Suspect => self.log(&format!(
                        "warning: the health check failed ({failure}); that is failure {} of {MAX_FAILURES}",
                        health.failures
                    )),
                    Verdict::Unhealthy => return (health.reason(failure, interval), failure),
                },
            }
        }
    }

    /// Unlike `Report::say`, this leaves systemd's status line, which says whether this host leads.
    fn log(&self, line: &str) {
        if !self.supervisor.locked.global.quiet {
            exit::say(line);
        }
    }
}

/// What the checks have shown so far.
#[derive(Debug, Default)]
struct Health {
    phase: Phase,
    /// How many checks have failed since the last one that passed.
    failures: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// No check has passed yet.
    #[default]
    Starting,
    Running,
    /// The command was healthy when a signal asked it to end.
    Stopping,
}

/// What a failed check means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The command is starting or stopping.
    Expected,
    Suspect,
    Unhealthy,
}

impl Health {
    /// Records a check that passed. Returns whether that is news.
    fn pass(&mut self) -> bool {
        let is_news = self.phase == Phase::Starting || self.failures > 0;
        if self.phase == Phase::Starting {
            self.phase = Phase::Running;
        }
        self.failures = 0;
        is_news
    }

    fn fail(&mut self) -> Verdict {
        self.failures += 1;
        match self.phase {
            Phase::Running if self.failures < MAX_FAILURES => Verdict::Suspect,
            Phase::Starting | Phase::Stopping if self.failures < MAX_FAILURES_IN_TRANSITION => Verdict::Expected,
            _ => Verdict::Unhealthy,
        }
    }

    /// A command that is failing already gets no allowance, or restarting a hung leader would prolong the hang.
    fn note_stop_signal(&mut self) {
        if self.phase == Phase::Running && self.failures == 0 {
            self.phase = Phase::Stopping;
        }
    }

    fn reason(&self, last: ProbeFailure, interval: Duration) -> String {
        let allowance = display::span(interval.saturating_mul(MAX_FAILURES_IN_TRANSITION));
        match self.phase {
            Phase::Starting => format!(
                "the health check did not pass within {allowance} of the start ({last}; a longer --ttl allows a slower \
                 start)"
            ),
            Phase::Running => format!("the health check failed {MAX_FAILURES} times in a row ({last})"),
            Phase::Stopping => format!("the health check failed for {allowance} after the signal to stop ({last})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays passes (`+`), failures (`-`) and a stop signal (`!`). Returns how many more failures end the term.
    fn failures_left_after(events: &str) -> usize {
        let mut health = Health::default();
        for event in events.chars() {
            match event {
                '+' => _ = health.pass(),
                '-' => assert_ne!(health.fail(), Verdict::Unhealthy, "{events}"),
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
    fn the_interval_is_a_third_of_the_ttl_and_at_least_a_second() {
        assert_eq!([Ttl::DEFAULT, Ttl::new(Ttl::MIN).unwrap()].map(|ttl| interval(ttl).as_secs()), [10, 1]);
    }
}
