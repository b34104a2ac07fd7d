//! The command `fencepost run x -- true` next to `flock x true`, and its memory while it holds.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use fencepost::{Error, ErrorKind, error::Operation};

use crate::{
    baseline::PeerCommand,
    plan::Plan,
    process,
    report::{Figure, Goal, Outcome, SHARED_MEMORY},
    samples::{Samples, median, now},
    target::Target,
};

/// The most rounds; the time may allow fewer.
const ROUNDS: usize = 200;

pub(super) fn measure(target: &Target, plan: &Plan, mut outcome: Outcome, span: Duration) -> Result<Outcome, Error> {
    let Some(fencepost) = &plan.command else {
        outcome.notes.push("left out: it needs the command `fencepost`".into());
        return Ok(outcome);
    };

    let name = target.name();
    let until = now().after(span);
    let mut ours = Samples::default();
    let mut theirs = Samples::default();
    let mut differences = Vec::new();

    // The first run creates what the store needs, and the directory for the file of `flock`.
    timed(ours_with(fencepost, target, &name).arg("true"))?;
    let mut beside = target.beside(&name);
    if beside.as_mut().is_some_and(|beside| timed(&mut beside.command).is_err()) {
        beside = None; // it is not installed
    }

    for _ in 0..ROUNDS {
        let ran = timed(ours_with(fencepost, target, &name).arg("true"))?;
        ours.record(ran);
        if let Some(beside) = &mut beside {
            let bare = timed(&mut beside.command)?;
            theirs.record(bare);
            differences.push(ran.as_secs_f64() * 1e3 - bare.as_secs_f64() * 1e3);
        }
        if now() >= until {
            break;
        }
    }

    outcome.latency = Some(ours.latency());
    match beside {
        Some(PeerCommand { what, goal, .. }) => {
            outcome.figures.push(Figure::new(what, theirs.p50_us() / 1e3, "ms"));
            outcome.figures.push(Figure::new(format!("more than {what}"), median(differences), "ms"));
            let ratio = Figure::new("time, by that program's", ours.p50_us() / theirs.p50_us(), "");
            outcome.figures.push(match goal {
                Some(goal) => ratio.with(goal),
                None => ratio,
            });
        }
        None => outcome.notes.push("no baseline: the store has no such program, or it is not installed".into()),
    }
    memory(&mut outcome, ours_with(fencepost, target, &name))?;
    Ok(outcome)
}

/// Measures the resident memory of the command's processes while the job runs.
/// Two processes of one program share most pages, so the sum counts each process's share of a page (PSS).
fn memory(outcome: &mut Outcome, mut command: Command) -> Result<(), Error> {
    command.args(["sh", "-c", "echo holding; read end"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let mut line = String::new();
    if let Some(stdout) = child.stdout.take() {
        BufReader::new(stdout).read_line(&mut line).map_err(failed)?;
    }

    let program = std::fs::read_link(format!("/proc/{}/exe", child.id())).ok();
    let family = process::family_of(child.id()).into_iter().map(|process| process.to_string());
    let of_ours: Vec<_> =
        family.filter(|process| std::fs::read_link(format!("/proc/{process}/exe")).ok() == program).collect();
    let largest = of_ours.iter().filter_map(|process| process::memory_of(process, "Rss:")).max();
    let sum: u64 = of_ours.iter().filter_map(|process| process::memory_of(process, "Pss:")).sum();

    // Closing the job's input ends the job.
    drop(child.stdin.take());
    child.wait().map_err(failed)?;
    if let Some(largest) = largest {
        let figure = Figure::new("resident while holding, largest process", largest as f64 / 1024.0, "MiB");
        outcome.figures.push(figure.with(Goal::AtMost(10.0)));
        outcome.figures.push(Figure::new(SHARED_MEMORY, sum as f64 / 1024.0, "MiB"));
    }
    Ok(())
}

fn ours_with(fencepost: &Path, target: &Target, name: &str) -> Command {
    let mut command = Command::new(fencepost);
    command.env("FENCEPOST_STORE", &target.urls()[0]).env("FENCEPOST_NAMESPACE", target.namespace().as_str());
    command.args(["run", name, "--"]);
    command
}

fn timed(command: &mut Command) -> Result<Duration, Error> {
    let before = now();
    let status = command.stdin(Stdio::null()).status().map_err(failed)?;
    let took = now().since(before);
    // The message names only the program, since its arguments and environment can have the store's password.
    let program = command.get_program().display();
    if status.success() { Ok(took) } else { Err(failed(std::io::Error::other(format!("{program}: {status}")))) }
}

fn failed(source: std::io::Error) -> Error {
    Error::new(ErrorKind::Misconfigured, Operation::Run, "a command that is measured did not run").caused_by(source)
}
