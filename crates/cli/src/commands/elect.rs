//! `fencepost elect`: runs the command while this process leads, and becomes a candidate again afterwards.
//!
//! # Design
//!
//! **INT, QUIT and TERM end an election.** A leader forwards other signals, and ends if the command dies of them: HUP
//! reloads some commands and ends others. A standby ignores HUP, USR1 and USR2. Rejected: ending with the command,
//! which `--once` does.
//!
//! **`elect` outlasts an outage only once it has reached the store.** At the start, an unreachable store is more often
//! a wrong address, so `elect` exits with 69 as `run` does, and leaves the next attempt to its service manager.

mod flags;
mod health;
mod pauses;
mod report;
#[cfg(test)]
mod tests;
mod timing;

use std::{pin::pin, time::Duration};

use fencepost::{
    Attempt, Efficiency, Error, Locks,
    any::{AnyLease, AnyWatcher},
    clock::{self, BootClock, Clock},
    election::{Campaign, Leadership},
    error::Retry,
};
use futures_util::future::OptionFuture;

pub(super) use self::flags::Elect;
use self::{
    flags::Priority,
    health::HealthCheck,
    pauses::{Pauses, TermEnd},
    report::Report,
};
use crate::{
    acquiring::{grant_info::GrantInfo, long_wait::LongWait, request, wait_timeout::WaitTimeout},
    arguments::Global,
    output::{
        display,
        exit::{self, Ending},
    },
    running::{
        guardian::{LockedCommand, Role},
        supervisor::{End, Outcome, Probe, ProbeFailure, Supervisor},
    },
};

/// Runs `fencepost elect`.
pub(crate) fn elect(global: &Global, elect: &Elect) -> Ending {
    let wait_timeout = WaitTimeout::begin(elect.lease_flags.wait);
    if let Some(script) = elect.health_check.as_deref().filter(|_| global.warns()) {
        for mistake in health::mistakes_in(script) {
            exit::say(&format!("warning: --health-check: {mistake}"));
        }
    }

    let names = std::slice::from_ref(&elect.name);
    let locked = LockedCommand::new(global, names, &elect.lease_flags, &elect.command_flags);
    let locked = LockedCommand { role: Role::Leader, signals_main_only: elect.signal_flags.signal_main_only, ..locked };
    locked.supervise_with_probe(elect.health_check.as_deref(), async |supervisor, probe| {
        let report = Report::open(global, elect).await?;
        Candidate { elect, supervisor, probe, report }.stand(wait_timeout).await
    })
}

struct Candidate<'a> {
    elect: &'a Elect,
    supervisor: &'a Supervisor<'a>,
    /// Runs the health check, if there is one.
    probe: Option<&'a Probe<'a>>,
    report: Report<'a>,
}

/// The result of a campaign after which this process campaigns again.
struct CampaignResult {
    /// The message about the campaign.
    message: String,
    end: TermEnd,
}

impl Candidate<'_> {
    async fn stand(mut self, mut wait_timeout: WaitTimeout) -> Result<Ending, Ending> {
        let locks = self.supervisor.open(wait_timeout).await?;
        self.report.begin(&locks)?;

        let election = locks.election(self.elect.name.as_str())?;
        let mut pauses = Pauses::new(self.elect.lease_flags.ttl);
        loop {
            let campaign = election.campaign(self.elect.word.as_str());
            let campaign = match self.elect.priority {
                Some(Priority::Never) => return Ok(self.stand_by(wait_timeout).await),
                Some(Priority::Of(priority)) => campaign.priority(priority),
                None => campaign,
            };
            let CampaignResult { message, end } = self.campaign(&locks, campaign, wait_timeout).await?;
            let span = pauses.after(end, fastrand::f64());
            let mut unsaid = Some(message);
            let pausing = async {
                // `unless_interrupted` polls this first. It must see a signal that came during the release before the
                // announcement.
                tokio::task::yield_now().await;
                let message = unsaid.take().unwrap_or_default();
                self.report.say(&match span {
                    Duration::ZERO => format!("{message}; this process is a candidate again"),
                    span => format!("{message}; this process is a candidate again in {}", display::span(span)),
                });
                clock::sleep(&BootClock, span).await;
            };

            if let Err(interrupted) = self.supervisor.unless_interrupted(pausing).await {
                // A failed claim may have left a record in the store.
                wait_timeout.bound_cleanup(locks.close()).await;
                return Err(interrupted.adding_any(unsaid));
            }
            wait_timeout = WaitTimeout::begin(self.elect.lease_flags.wait);
        }
    }

    /// Runs one campaign, and the leadership that it leads to.
    ///
    /// # Errors
    /// The ending of this process, if no other campaign follows.
    async fn campaign(
        &self,
        locks: &Locks<Efficiency>,
        campaign: Campaign<Efficiency>,
        wait_timeout: WaitTimeout,
    ) -> Result<CampaignResult, Ending> {
        self.report.waits();
        let LockedCommand { global, names, mode, lease_flags, command_flags, .. } = &self.supervisor.locked;
        let acquiring = campaign.with(request::options(lease_flags, wait_timeout)).attempt();
        let acquiring = request::await_unless_nested(global, locks, names, *mode, wait_timeout, acquiring);
        let acquiring = LongWait::new(global, locks, names).beside(acquiring);
        let attempt = self.supervisor.unless_interrupted(acquiring).await;
        let waited_ms = Some(exit::millis(wait_timeout.spent()));

        let ending = match attempt {
            Ok(Ok(Attempt::Acquired(leadership))) => {
                return self.lead(leadership).await.map_err(|ending| Ending { waited_ms, ..ending });
            }
            Ok(Err(error)) if self.retries_after(&error) => {
                return Ok(CampaignResult { message: error.to_string(), end: TermEnd::Failed });
            }
            Ok(Ok(Attempt::Busy(busy))) => Ending::busy(names, *mode, &busy, command_flags.busy_code),
            Ok(Err(error)) => error.into(),
            Err(interrupted) => interrupted,
        };

        // Leave the queue before this process ends.
        wait_timeout.bound_cleanup(locks.close()).await;
        Err(Ending { waited_ms, ..ending })
    }

    /// Whether to campaign again after an error. A store can come back, and a lease can be lost before the leader
    /// publishes its value. With `--wait` or `--once`, every error ends this process.
    fn retries_after(&self, error: &Error) -> bool {
        let passes = error.retry() == Retry::Later || matches!(error.kind(), fencepost::ErrorKind::Lost(_));
        passes && self.elect.lease_flags.wait.is_none() && !self.elect.once
    }

    async fn lead(&self, leadership: Leadership<Efficiency>) -> Result<CampaignResult, Ending> {
        let began = BootClock.now();
        let term = leadership.term();
        let mut leadership = AnyLease::from(leadership);
        self.report.leads(&leadership, term, self.supervisor.grace(&leadership));
        let (outcome, unhealthy) = self.run_checked(&leadership).await;
        self.report.leads_no_more();

        let lasted = BootClock.now().since(began);
        let fences = GrantInfo::of(&leadership).fences;
        let released = self.supervisor.released(leadership.release(), fences, began, outcome.ending, None);
        let (ending, _) = tokio::join!(released, OptionFuture::from(self.probe.map(Probe::cancel)));
        if unhealthy == Some(ProbeFailure::GuardianDied) {
            return Err(Ending { outcome: "failed".into(), exit_code: exit::INTERNAL, ..ending });
        }
        let hopeless = outcome.runs_on || matches!(outcome.end, End::NotStarted | End::Broken);
        if self.elect.once || outcome.by_our_signal || hopeless {
            return Err(ending);
        }

        let end = match unhealthy {
            Some(_) => TermEnd::Unhealthy,
            None => TermEnd::after(lasted, outcome.end == End::Code(0)),
        };

        let summary = match (outcome.end, ending.message) {
            (End::Code(code), None) => format!("term {term}: the command ended with exit code {code}"),
            (End::Code(code), Some(message)) => {
                format!("term {term}: the command ended with exit code {code}; {message}")
            }
            (_, message) => format!("term {term}: {}", message.unwrap_or_default()),
        };
        Ok(CampaignResult { message: summary, end })
    }

    /// Runs the command, and stops it if it is unhealthy. In that case, it also returns the last failure of the check.
    async fn run_checked(&self, leadership: &AnyWatcher) -> (Outcome, Option<ProbeFailure>) {
        let mut running = pin!(self.supervisor.run(leadership));
        let Some(probe) = self.probe else { return (running.await, None) };
        let check = HealthCheck { supervisor: self.supervisor, probe, report: &self.report };
        let (reason, failure) = tokio::select! {
            biased;
            outcome = &mut running => return (outcome, None),
            unhealthy = check.until_unhealthy(leadership) => unhealthy,
        };

        self.report.leads_no_more();
        self.report.count_unhealthy_term();
        self.supervisor.stop_command_because(reason);
        (running.await, Some(failure))
    }

    /// For `--priority never`: waits for a signal or for the end of the wait timeout.
    async fn stand_by(&self, wait_timeout: WaitTimeout) -> Ending {
        let name = &self.elect.name;
        self.report.say(&format!("this process will never lead {name}, because its priority is `never`"));
        let end = async {
            match wait_timeout.left() {
                fencepost::Wait::Forever => std::future::pending().await,
                fencepost::Wait::AtMost(left) => clock::sleep(&BootClock, left).await,
                fencepost::Wait::Once => {}
            }
        };
        let ended = self.supervisor.unless_interrupted(end).await;
        ended.map_or_else(|ending| ending, |()| Ending::coded("busy", self.elect.command_flags.busy_code))
    }
}
