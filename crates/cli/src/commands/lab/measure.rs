//! `lab measure`: prints measurements instead of verdicts.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use fencepost_lab::{Stop, Verdict, agent::Client, matrix::Topology, measure as figures, report};

use super::{
    choice,
    processes::{agent_command, until_interrupted},
};
use crate::{
    arguments::Global,
    output::{exit::Ending, progress},
};

#[derive(Debug, Args)]
pub(crate) struct Measure {
    /// What to measure
    #[arg(value_enum)]
    what: Measurement,
    /// How often to repeat each measurement
    ///
    /// More trials give steadier figures, but take longer.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    trials: u32,
    /// Save a page, a chart and the figures in this directory
    ///
    /// Without this flag, the results are only printed.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Measurement {
    /// How many acknowledged writes a Redis Sentinel failover loses
    Failover,
    /// What locks cost on each store, and how long no client can take a lock after a leader dies
    Cost,
    /// How soon the next client has the lock of a killed holder, and whether two holders ever run at the same time
    Crash,
}

pub(super) fn measure(global: &Global, args: &Measure) -> Result<Ending, Ending> {
    if let Some(out) = &args.out {
        report::prepare(out).map_err(Ending::internal)?; // fails now, and not after minutes of measuring
    }

    let mut overlaps = 0;
    let bar = progress::bar(global.quiet, 100);

    let measured = until_interrupted(global, async {
        let mut progress = |next: &str, over: f64| {
            bar.set_position((over * 100.0) as u64);
            bar.set_message(next.to_owned());
        };

        let measured = match args.what {
            Measurement::Failover => figures::failover::measure(args.trials, &mut progress).await,
            Measurement::Cost => figures::cost::measure(args.trials, &mut progress).await,
            Measurement::Crash => {
                let stores = stores(global)?;
                let agent = agent_command()?;
                let measured = figures::crash::measure(&stores, &agent, args.trials, &mut progress).await;
                measured.inspect(|(_, found)| overlaps = *found).map(|(measured, _)| measured)
            }
        };

        measured.map_err(|stop| match stop {
            Stop::Missing(_) => Ending::coded("not_run", Verdict::NotRun.exit_code()).saying(stop.to_string()),
            other => Ending::internal(other.to_string()),
        })
    });

    bar.finish_and_clear();
    let measured = measured?;
    if let Some(out) = &args.out {
        measured.save(out).map_err(Ending::internal)?;
    }

    global.show(&measured, |measured| measured.table()).or_fail()?;
    if overlaps > 0 {
        let message =
            format!("two holders ran at the same time after {overlaps} of the crashes; the last column says where");
        return Ok(Ending::coded("found", Verdict::Overlap.exit_code()).saying(message));
    }
    Ok(Ending::done())
}

/// The stores that `--store` names; without it, all of this build.
fn stores(global: &Global) -> Result<Vec<Topology>, Ending> {
    let ours = choice::subjects(global)?.into_iter().filter(|on| on.client == Client::Library);
    let stores: Vec<_> = ours.map(|on| on.store).collect();
    if stores.is_empty() {
        return Err(Ending::usage("`crash` measures only this library: name a store without a client, such as redis"));
    }
    Ok(stores)
}
