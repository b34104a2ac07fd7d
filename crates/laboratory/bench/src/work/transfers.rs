//! Amounts moved between accounts: with a lock around reading and writing, and in ways that need no lock.
//!
//! All ways of all stores take turns in one run, so the load of the machine affects all of them. Each way has its own
//! accounts. At the end, each account must have what was moved to it less what was moved from it: a way that loses a
//! transfer is wrong, not fast. The bare commands lose transfers on purpose. They are the baseline of the lock, and
//! show that the check finds a loss.
//!
//! # Design
//!
//! **The given time bounds a run, and slow ways get more of it.** A part of it is a warm-up, since a lock's clients
//! connect, compile functions and create records during their first transfers.
//!
//! Rejected: figures from two runs; a check of the sum over all accounts, which is right even if a whole transfer is
//! lost.

mod bank;
mod postgres;
mod redis;

use std::{cell::Cell, time::Duration};

use fencepost::{Error, clock::Moment, url::StoreUrl};
use tokio::sync::Mutex;

use self::bank::{BALANCE, Bank, Teller};
use super::steps::broken;
use crate::{
    baseline::{Cycle, Measuring},
    plan::Plan,
    report::{Outcome, Transfer, Way},
    rounds::{Quota, Schedule, Series, contest_by},
    samples::Samples,
    target::Target,
};

/// The largest amount of a transfer. Amounts are random, so that two lost transfers hardly ever cancel each other out.
const MAX_AMOUNT: i64 = 1_000;
/// The fewest timed transfers of each way. The report has a note if the run is too short for them.
const TIMED: u64 = 1_000;
const ROUNDS: u32 = 5;

pub(super) async fn measure(
    target: &Target,
    plan: &Plan,
    mut outcome: Outcome,
    span: Duration,
) -> Result<Outcome, Error> {
    let mut banks = Vec::new();
    let measuring = async {
        for url in target.urls() {
            banks.push(opened(url, target).await?);
        }
        for accounts in &plan.accounts {
            let span = span / plan.accounts.len() as u32;
            outcome.transfers.extend(between(target, &banks, outcome.size, *accounts, span).await?);
        }
        Ok(())
    };

    measuring.await.and(tidy(&banks).await)?; // an error of the measurement has precedence
    let fewest = outcome.transfers.iter().map(|transfer| transfer.latency.samples).min();
    if let Some(fewest) = fewest.filter(|fewest| *fewest < TIMED) {
        outcome.notes.push(format!("one method timed only {fewest} transfers; measure longer to get {TIMED}"));
    }
    Ok(outcome)
}

async fn opened<'g>(url: &str, target: &'g Target) -> Result<Box<dyn Bank + 'g>, Error> {
    let parsed = StoreUrl::parse(url)?;
    match parsed.scheme() {
        "redis" => Ok(Box::new(redis::Redis::open(url, target).await?)),
        "postgres" | "postgresql" => Ok(Box::new(postgres::Postgres::open(url, target).await?)),
        other => Err(broken(format!("transfers are measured on redis: and postgres:, and not on {other}:"))),
    }
}

async fn tidy(banks: &[Box<dyn Bank + '_>]) -> Result<(), Error> {
    for bank in banks {
        bank.tidy().await?;
    }
    Ok(())
}

/// Warms up for at most a quarter of `span`, and lets the ways take turns for three quarters.
async fn take_turns(span: Duration, workers: &[String], ways: &[&dyn Cycle]) -> Result<Vec<Series>, Error> {
    let each = span / ways.len() as u32;
    let schedule = Schedule {
        warm_up: Quota { cycles: 50, within: each / 4 },
        // In 200 ms, the lock passes between the waiters many times.
        turn: Duration::from_millis(200).min(each / ROUNDS / 2),
        timed: Quota { cycles: TIMED / u64::from(ROUNDS), within: each / ROUNDS * 2 },
    };
    contest_by(schedule, span * 3 / 4, workers, ways).await
}

/// Measures all ways on all stores, in turns.
async fn between(
    target: &Target,
    banks: &[Box<dyn Bank + '_>],
    workers: usize,
    accounts: usize,
    span: Duration,
) -> Result<Vec<Transfer>, Error> {
    let mut contestants = Vec::new();
    for bank in banks {
        for way in bank.ways() {
            contestants.push(Contestant::new(target, &**bank, *way, workers, accounts).await?);
        }
    }

    let workers: Vec<_> = (0..workers).map(|worker| worker.to_string()).collect();
    let cycles: Vec<_> = contestants.iter().map(|contestant| contestant as &dyn Cycle).collect();
    let series = take_turns(span, &workers, &cycles).await?;
    let lock_of = |bank: &dyn Bank| {
        let place = contestants.iter().position(|other| std::ptr::addr_eq(other.bank, bank) && other.way == Way::Lock);
        &series[place.expect("every bank has a lock")]
    };

    let mut transfers = Vec::new();
    for (contestant, figures) in contestants.iter().zip(&series) {
        let Contestant { bank, way, accounts, conflicts, moved, .. } = contestant;
        let lost = contestant.lost().await?;
        if lost != 0 && *way != Way::Bare {
            return Err(broken(format!("{way:?} on {}: the accounts are wrong by {lost}", bank.name())));
        }

        bank.clear(accounts).await?;
        transfers.push(Transfer {
            store: bank.name().to_owned(),
            way: *way,
            accounts: accounts.len(),
            per_second: figures.per_second(),
            by_lock: figures.throughput_ratio(lock_of(*bank)),
            latency: figures.samples.latency(),
            conflicts: conflicts.get() as f64 / moved.get().max(1) as f64,
            lost,
        });
    }

    Ok(transfers)
}

/// One way with its workers and accounts.
struct Contestant<'a> {
    bank: &'a dyn Bank,
    way: Way,
    accounts: Vec<String>,
    tellers: Vec<Mutex<Box<dyn Teller>>>,
    /// The balance that each account must have.
    expected: Vec<Cell<i64>>,
    conflicts: Cell<u64>,
    moved: Cell<u64>,
}

impl<'a> Contestant<'a> {
    async fn new(
        target: &Target,
        bank: &'a dyn Bank,
        way: Way,
        workers: usize,
        accounts: usize,
    ) -> Result<Self, Error> {
        let accounts = target.names(accounts);
        bank.fill(&accounts).await?;
        let mut tellers = Vec::new();
        for worker in 0..workers {
            tellers.push(Mutex::new(bank.teller(way, worker).await?));
        }
        let expected = accounts.iter().map(|_| Cell::new(BALANCE)).collect();
        Ok(Self { bank, way, accounts, tellers, expected, conflicts: Cell::new(0), moved: Cell::new(0) })
    }

    /// How far the balances differ from the expected ones.
    async fn lost(&self) -> Result<u64, Error> {
        let balances = self.bank.balances(&self.accounts).await?;
        Ok(balances.iter().zip(&self.expected).map(|(has, expected)| has.abs_diff(expected.get())).sum())
    }
}

impl Cycle for Contestant<'_> {
    fn run<'a>(&'a self, name: &'a str, until: Moment, samples: &'a mut Samples) -> Measuring<'a, ()> {
        Box::pin(async move {
            let place: usize = name.parse().expect("workers are named by their numbers");
            let mut teller = self.tellers[place].lock().await;
            let mut random = fastrand::Rng::new();

            samples
                .fill(until, async || {
                    let from = random.usize(0..self.accounts.len());
                    let to = (from + random.usize(1..self.accounts.len())) % self.accounts.len();
                    let amount = random.i64(1..=MAX_AMOUNT);
                    let conflicts = teller.transfer(&self.accounts[from], &self.accounts[to], amount).await?;
                    self.conflicts.set(self.conflicts.get() + u64::from(conflicts));
                    self.moved.set(self.moved.get() + 1);
                    self.expected[from].update(|has| has - amount);
                    self.expected[to].update(|has| has + amount);
                    Ok(())
                })
                .await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::baseline::cycle;

    #[tokio::test]
    #[ignore = "timed"]
    async fn slow_ways_do_not_prolong_a_run() {
        let all = Cell::new(0);
        let slow = cycle(async |_, until, samples| {
            let count = async || {
                std::thread::sleep(Duration::from_millis(1));
                all.update(|all| all + 1);
                Ok(())
            };
            samples.fill(until, count).await
        });
        let series = take_turns(Duration::from_millis(400), &["0".into()], &[&slow as &dyn Cycle; 10]).await.unwrap();
        // A busy machine only lowers this count. The last round can add a tenth.
        assert!(all.get() <= 450, "{} cycles of 1 ms", all.get());
        let timed: u64 = series.iter().map(|way| way.samples.count()).sum();
        assert!((10..=all.get() - 10).contains(&timed), "each way warms up and is timed: {timed} of {}", all.get());
    }
}
