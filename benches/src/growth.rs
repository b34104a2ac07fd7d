//! Doubles a load, halves it again, and reads after each step what client and server have used.

use std::{env, fs, process::Command};

use anyhow::{Context, Result, ensure};
use fencepost::clock::{BootClock, Clock};

use crate::{rounded, server::Server, table, worker::Worker};

/// The name of each load, its heading and its full size.
const LOADS: [(&str, &str, usize); 4] = [
    ("leases", "Leases held", 100_000),
    ("waiters", "Waiters on one lock", 10_000),
    ("locks", "Locks with one waiter each", 10_000),
    ("clients", "Clients that wait for one lock", 1_000),
];
const DOUBLINGS: usize = 4;
/// A load is not doubled if the next step is likely to take longer.
const STEP_SECONDS: f64 = 200.0;
const COLUMNS: [&str; 9] = [
    "store",
    "reached",
    "µs to add one",
    "µs to remove one",
    "processor, client, s",
    "processor, server, s",
    "requests",
    "memory, MiB",
    "open files",
];

pub fn tables(stores: &[&str], only: Option<&str>) -> Result<String> {
    let mut text = String::new();
    for (load, heading, full) in LOADS.into_iter().filter(|(load, ..)| only.is_none_or(|only| only == *load)) {
        let sizes: Vec<_> = (0..=DOUBLINGS).rev().map(|halvings| full >> halvings).collect();
        text += &format!("\n### {heading}\n\nThe steps end at {sizes:?}.\n{}", table(&COLUMNS)).replace(['[', ']'], "");
        let mut limits = String::new();
        for store in stores {
            let mut curve = Curve { sizes: sizes.clone(), ..Curve::default() };
            // A load that has failed cannot be halved, so the smaller steps are measured anew.
            while !curve.sizes.is_empty() {
                eprintln!("{store}: {load} {:?}", curve.sizes);
                let Err(why) = curve.measure(&Server::start(store)?, load) else { break };
                curve.stop_before(curve.up.len().min(curve.sizes.len() - 1), &why.to_string());
            }
            text += &format!("| {store} | {} |\n", curve.cells().join(" | "));
            limits.extend(curve.limit.map(|limit| format!("\nFirst limit, {store}, {limit}.\n")));
        }
        text += &limits;
    }
    ensure!(!text.is_empty(), "there is no such load; there are: {}", LOADS.map(|(load, ..)| load).join(", "));
    Ok(text)
}

#[derive(Default)]
struct Curve {
    sizes: Vec<usize>,
    /// The steps to each size, and the steps back from it.
    up: Vec<Step>,
    down: Vec<Step>,
    limit: Option<String>,
}

struct Step {
    seconds: f64,
    /// How much each figure of [`usage`] has risen.
    used: [f64; 5],
}

impl Curve {
    fn measure(&mut self, server: &Server, load: &str) -> Result<()> {
        (self.up, self.down) = Default::default();
        let mut worker = Worker::start(Command::new(env::current_exe()?).args(["load", load, &server.url()]))?;
        worker.ask("0")?;
        let mut last = usage(&worker, server)?;
        let mut resize = |size: usize| {
            let began = BootClock.now();
            let failure = worker.ask(&size.to_string())?;
            ensure!(failure.is_empty(), failure);
            let seconds = BootClock.now().since(began).as_secs_f64();
            let before = std::mem::replace(&mut last, usage(&worker, server)?);
            Ok(Step { seconds, used: std::array::from_fn(|figure| last[figure] - before[figure]) })
        };
        while let Some(&size) = self.sizes.get(self.up.len()) {
            match &self.up[..] {
                [.., before, last] if last.seconds * (last.seconds / before.seconds).clamp(2.0, 4.0) > STEP_SECONDS => {
                    self.stop_before(self.up.len(), &format!("the step would take more than {STEP_SECONDS} s"));
                }
                _ => self.up.push(resize(size)?),
            }
        }
        for step in (0..self.sizes.len()).rev() {
            self.down.insert(0, resize(self.size_before(step))?);
        }
        Ok(())
    }

    fn stop_before(&mut self, step: usize, why: &str) {
        self.limit = Some(format!("on the way to {}: {why}", self.sizes[step]));
        self.sizes.truncate(step);
    }

    fn size_before(&self, step: usize) -> usize {
        self.sizes[..step].last().copied().unwrap_or(0)
    }

    fn cells(&self) -> Vec<String> {
        let Some(reached) = self.sizes.last() else { return vec!["–".into(); COLUMNS.len() - 1] };
        let count = self.sizes.len();
        let times = [&self.up, &self.down].map(|steps| {
            let each = |step: usize| steps[step].seconds * 1e6 / (self.sizes[step] - self.size_before(step)) as f64;
            (0..count).map(each).map(rounded).collect::<Vec<_>>().join(" / ")
        });
        let figures = (0..5).map(|figure| {
            let sum = |steps: &[Step]| steps.iter().map(|step| step.used[figure]).sum::<f64>();
            // Work adds up on both ways. Memory and files come back on the way down.
            let total = |count| sum(&self.up[..count]) + if figure < 3 { sum(&self.down[..count]) } else { 0.0 };
            match (total(count), total(count - 1)) {
                (full, _) if full.is_nan() => "–".into(),
                (full, half) if half > 0.0 => format!("{} (×{:.1})", rounded(full), full / half),
                (full, _) => rounded(full),
            }
        });
        [reached.to_string()].into_iter().chain(times).chain(figures).collect()
    }
}

/// The figures of the last five [`COLUMNS`]; not a number where a store has none.
fn usage(worker: &Worker, server: &Server) -> Result<[f64; 5]> {
    let status = fs::read_to_string(format!("/proc/{}/status", worker.pid()))?;
    let resident = status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1);
    Ok([
        processor_seconds(worker.pid()).unwrap_or(f64::NAN),
        server.pid().and_then(processor_seconds).unwrap_or(f64::NAN),
        server.requests().unwrap_or(f64::NAN),
        resident.context("its process has ended")?.parse::<f64>()? / 1024.0,
        fs::read_dir(format!("/proc/{}/fd", worker.pid()))?.count() as f64,
    ])
}

/// Of a process and its children, also those that have ended. Linux counts hundredths of a second.
fn processor_seconds(pid: u32) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let ticks: f64 = stat.rsplit(") ").next()?.split(' ').skip(11).take(4).flat_map(str::parse::<f64>).sum();
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    Some(ticks / 100.0 + children.split_whitespace().flat_map(str::parse).filter_map(processor_seconds).sum::<f64>())
}
