//! `lab run`: runs scenarios.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use fencepost_history::Kind;
use fencepost_lab::{
    CutBy, Safety, Scenario, Verdict, Wish,
    matrix::{self, Cell, Faults, Plan, Subject},
    report,
};

use super::{
    choice,
    processes::{agent_command, until_interrupted},
};
use crate::{
    arguments::Global,
    output::{
        exit::{Ending, say},
        progress, stdout,
    },
};

#[derive(Debug, Args)]
pub(crate) struct Run {
    /// The scenarios to run, from `lab list` [default: all]
    #[arg(value_name = "SCENARIO")]
    scenarios: Vec<String>,
    /// How often to run each scenario on each store
    ///
    /// Raise it to see whether a verdict depends on timing.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    trials: u32,
    /// The seed of the first trial
    ///
    /// Pass the seed of an earlier run to repeat its random choices.
    ///
    /// [default: a random one]
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// How many scenarios to run at the same time
    ///
    /// Lower it on a small or busy machine, where scenarios could disturb each other's timing.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=64))]
    at_once: u16,
    /// How to cut the network
    ///
    /// Network namespaces are closer to a real partition, but not every system permits them. Choose `relays` if they
    /// cause trouble on yours, either here or in FENCEPOST_LAB_CUT_BY.
    ///
    /// [default: namespaces if the kernel permits them, or else relays]
    #[arg(long, value_name = "HOW", value_enum, env = "FENCEPOST_LAB_CUT_BY", hide_env = true)]
    cut_by: Option<How>,
    /// Save the histories and a report in this directory
    ///
    /// Open report.html there to see a timeline of what each client did. report.md has the same results as text.
    /// If the directory has results from earlier runs, they stay in the report.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum How {
    /// The kernel cuts the connection between network namespaces
    Namespaces,
    /// Relays between clients and servers drop the data
    Relays,
}

pub(super) fn play(global: &Global, args: &Run) -> Result<Ending, Ending> {
    let plan = plan(global, args)?;
    plan.remarks().iter().for_each(|remark| say(remark));
    if let Some(out) = &args.out {
        // Check the directory first, so that a failed write does not waste minutes of testing.
        report::prepare(out).map_err(Ending::internal)?;
        warn_of_unreadable_results(out);
    }

    let bar = progress::bar(global.quiet, plan.cells.len() as u64);
    let mut printed = Ok(());
    let played = until_interrupted(global, async {
        let mut progress = |cell: &Cell| {
            if printed.is_ok() {
                printed = bar.suspend(|| print_cell(cell, global)).or_fail();
            }
            bar.inc(1);
        };
        Ok(matrix::play(&plan, &mut progress).await)
    });

    bar.finish_and_clear();
    let done = played?;
    save_results(&done, args, plan.seed)?;
    if global.json {
        stdout::print_json(&matrix::results(&done)).or_fail()?;
    } else if args.out.is_none() && !global.quiet {
        say("to see a timeline of what each client did, add `--out DIR` and open DIR/report.html");
    }

    let ending = ending(&done);
    if ending.exit_code == 0 {
        printed?;
    }
    Ok(ending)
}

fn plan(global: &Global, args: &Run) -> Result<Plan, Ending> {
    let cells = matrix::cells(&choice::scenarios(&args.scenarios)?, &choice::subjects(global)?);
    if cells.is_empty() {
        return Err(Ending::usage("none of these scenarios applies to that store: see `fencepost lab list`"));
    }
    let agent = agent_command()?;
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(1..1_000_000));
    let cut_by = cut_by(args, &cells);
    Ok(Plan { cells, trials: args.trials, seed, at_once: args.at_once.into(), agent, cut_by, faults: Faults::Made })
}

/// Moves this process into namespaces if a scenario needs them. Call it before the process has threads.
fn cut_by(args: &Run, cells: &[(&'static dyn Scenario, Subject)]) -> CutBy {
    let wish = match args.cut_by {
        None => Wish::Either,
        Some(How::Namespaces) => Wish::Namespaces,
        Some(How::Relays) => Wish::Relays,
    };
    let cuts = cells.iter().any(|(scenario, _)| scenario.cuts_the_network());
    if !cuts && !cells.iter().any(|(scenario, on)| scenario.fills_the_disk(*on)) {
        return CutBy::Relays { why: "no network is cut".to_owned() };
    }
    let chosen = CutBy::choose(wish);
    if cuts {
        say(&chosen.said());
    }
    chosen
}

/// Warns before the run, while the user can still save the old report.
fn warn_of_unreadable_results(out: &Path) {
    if let [first, others @ ..] = &report::unreadable(out)[..] {
        let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
        say(&format!(
            "warning: the new report will leave out earlier results that cannot be read ({first}{more}); to keep the \
             old report, interrupt this run and choose another --out"
        ));
    }
}

/// Writes the report into `--out`. Without that flag, it saves the unexpected results in a temporary directory, since
/// they may not recur.
fn save_results(done: &[Cell], args: &Run, seed: u64) -> Result<(), Ending> {
    if let Some(out) = &args.out {
        matrix::save_report(done, out).map_err(Ending::internal)?;
        say(&format!("the report is in {}", out.join("report.html").display()));
        return Ok(());
    }
    let other: Vec<_> = done.iter().filter(|cell| !cell.as_expected()).cloned().collect();
    if !other.is_empty() {
        let out = std::env::temp_dir().join(format!("fencepost-lab-{seed}-{}", std::process::id()));
        matrix::save_report(&other, &out).map_err(Ending::internal)?;
        say(&format!("the histories and server logs of unexpected results are in {}", out.display()));
    }
    Ok(())
}

/// Prints the verdict and its reason. For an unexpected one, it adds the command that repeats the trial.
fn print_cell(cell: &Cell, global: &Global) -> Ending {
    let Some(trial) = cell.most_telling().filter(|_| !global.quiet && !global.json) else { return Ending::done() };
    let name = cell.scenario.about().name;
    let expected = if cell.as_expected() { "as expected".into() } else { format!("expected {}", cell.expectation()) };
    let seconds = trial.took.as_secs_f64();
    let mut line = format!("{:15} {name:22} {:16} {seconds:5.1} s  {expected}\n", trial.verdict, cell.subject);
    if trial.verdict.tells() {
        line.push_str(&format!("    {}\n", Safety::of(&trial.findings)));
    }
    if let Some(rejection) = trial.findings.of(Kind::RightfulRefused).next() {
        line.push_str(&format!("    harm: {}\n", rejection.said));
    }
    if cell.as_expected() {
        line.push_str(&format!("    why: {}\n", cell.expected.because));
    } else {
        line.push_str(&format!("    {}\n    seed {}; again: {}\n", trial.why, trial.seed, cell.again(trial)));
    }
    stdout::print(&line)
}

fn ending(done: &[Cell]) -> Ending {
    let count = done.iter().filter(|cell| !cell.as_expected()).count();
    // Look at every trial, since only one of many may have an unexpected verdict.
    let unexpected = done.iter().flat_map(|cell| cell.trials.iter().filter(|trial| !cell.expects(trial)));
    match worst(unexpected.map(|trial| trial.verdict)) {
        None => Ending::done().saying(format!("{} as expected", results(done.len()))),
        Some(worst) => Ending::coded("unexpected", Verdict::exit_code(worst))
            .saying(format!("{count} of {} not as expected, the worst {worst}", results(done.len()))),
    }
}

fn worst(verdicts: impl IntoIterator<Item = Verdict>) -> Option<Verdict> {
    verdicts.into_iter().max_by_key(|verdict| verdict.gravity())
}

fn results(count: usize) -> String {
    if count == 1 { "1 result".to_owned() } else { format!("{count} results") }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, worst};

    #[test]
    fn a_breach_is_worse_than_a_cell_that_was_not_played() {
        assert_eq!(worst([NotRun, DoubleGrant, Overlap, Infrastructure]), Some(DoubleGrant));
        assert_eq!(worst([Blocked, NotRun]), Some(NotRun));
    }
}
