//! `--health-check`: runs the check, and says what it has shown. [`timing`] decides when the leader must give up.

use std::{path::Path, process::Command};

use fencepost::{
    any::AnyWatcher,
    clock::{BootClock, Clock},
};

use super::{
    report::Report,
    timing::{self, Checks, Health, MAX_FAILURES, Phase, Verdict},
};
use crate::{
    acquiring::grant_info::GrantInfo,
    output::{display, exit},
    running::{
        supervisor::{Probe, ProbeFailure, Supervisor},
        traps,
    },
};

/// The mistakes that show before the check has ever run, so that a standby reports them too.
pub(super) fn mistakes_in(script: &str) -> Vec<String> {
    let shell = Probe::SHELL;
    if !Path::new(shell).exists() {
        return vec![format!("it needs {shell}, which does not exist here; use an image that has a shell")];
    }

    let mut mistakes = traps::bash_forms(shell, script, "run the check with `bash -c`");
    // With -n, the shell reads the line but runs nothing.
    if let Some(parsed) = Command::new(shell).args(["-n", "-c", script]).output().ok().filter(|of| !of.status.success())
    {
        let reason = String::from_utf8_lossy(&parsed.stderr);
        let reason = reason.lines().next().unwrap_or_default();
        mistakes.push(format!("the shell cannot read it ({reason:.200}); correct it, or run it with `bash -c`"));
    }
    if traps::ends_in_background(script) {
        mistakes.push("with the final `&`, it passes even if your program hangs; remove the `&`".into());
    }
    if let Some(word) = traps::unknown_program(script.trim_start(), None, None) {
        mistakes.push(format!("`{word:.200}` was not found or is not executable; check PATH and its permissions"));
    }
    mistakes
}

/// Runs the checks of one term.
pub(super) struct HealthCheck<'a> {
    pub(super) supervisor: &'a Supervisor<'a>,
    pub(super) probe: &'a Probe<'a>,
    pub(super) report: &'a Report<'a>,
}

impl HealthCheck<'_> {
    /// Completes when the leader must give up, with the reason for people and the last failure.
    pub(super) async fn until_unhealthy(&self, leadership: &AnyWatcher) -> (String, ProbeFailure) {
        let grant = GrantInfo::of(leadership);
        let ttl = self.supervisor.locked.lease_flags.ttl;
        let mut checks = Checks::new(BootClock.now(), ttl, self.report.has_metrics());
        let allowance = display::span(checks.schedule.allowance());
        let mut previous = Ok(());
        self.supervisor.take_reload_request(); // it was meant for the command of an earlier term

        loop {
            BootClock.sleep_until(checks.schedule.due()).await;
            let began = BootClock.now();
            let result = self.probe.run(grant.clone(), timing::interval(ttl)).await;
            self.note_signals(&mut checks.health);
            let (verdict, reading) = checks.record(began, BootClock.now(), result.is_ok());
            self.report.checked(reading);

            let is_new = std::mem::replace(&mut previous, result) != result;
            match result {
                Err(failure @ ProbeFailure::GuardianDied) => return (failure.to_string(), failure),
                Err(failure) if is_new && failure.could_not_run() => self.log(&format!(
                    "warning: the health check cannot be run ({failure}); correct --health-check, or the command will \
                     be stopped as unhealthy"
                )),
                _ => {}
            }

            let Health { phase, failures } = checks.health;
            match (verdict, result) {
                (Verdict::Healthy, _) => self.log("the health check passes"),
                (Verdict::Expected, Err(failure)) if failures == 1 && !failure.could_not_run() => {
                    self.log(&first_failure(phase, failure, &allowance));
                }
                (Verdict::Suspect, Err(failure)) => self.log(&format!(
                    "warning: the health check failed ({failure}); that is failure {failures} of {MAX_FAILURES}"
                )),
                (Verdict::Unhealthy, Err(failure)) => return (reason(phase, failure, &allowance), failure),
                _ => {}
            }
        }
    }

    fn note_signals(&self, health: &mut Health) {
        // An early HUP waits for the first result, which says whether the command was healthy.
        if health.is_known() && self.supervisor.take_reload_request() {
            health.note_reload_signal();
        }
        if self.supervisor.is_asked_to_end() {
            health.note_stop_signal();
        }
    }

    /// Unlike `Report::say`, this leaves systemd's status line, which says whether this host leads.
    fn log(&self, line: &str) {
        if !self.supervisor.locked.global.quiet {
            exit::say(line);
        }
    }
}

/// The message about the first failure of a start, a reload or a stop.
fn first_failure(phase: Phase, failure: ProbeFailure, allowance: &str) -> String {
    let task = match phase {
        Phase::Starting | Phase::Running => "start",
        Phase::Reloading(_) => "reload",
        Phase::Stopping => "finish its work",
    };
    format!("the health check failed ({failure}), but the command has up to {allowance} to {task}")
}

/// Why the term ends.
fn reason(phase: Phase, last: ProbeFailure, allowance: &str) -> String {
    match phase {
        _ if last.could_not_run() => format!("the health check cannot be run ({last})"),
        Phase::Starting => format!(
            "the health check did not pass within {allowance} of the start ({last}; a longer --ttl allows a slower \
             start)"
        ),
        Phase::Running => format!("the health check failed {MAX_FAILURES} times in a row ({last})"),
        Phase::Reloading(_) => format!("the health check failed for {allowance} after the signal to reload ({last})"),
        Phase::Stopping => format!("the health check failed for {allowance} after the signal to stop ({last})"),
    }
}
