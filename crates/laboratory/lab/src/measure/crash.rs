//! Kills a holder, measures how soon the next one has the lock, and checks that the two never run at the same time.
//!
//! # Design
//!
//! **The guardian is tested by a measurement.** The clients of a scenario take orders, and report each request and each
//! deadline to the history. `fencepost run` does neither, and a verdict has no times. Rejected: a client that wraps the
//! command line, since it would have to invent the events that the checker judges.

mod guarded;
mod trial;

use std::net::Ipv4Addr;

use fencepost::{Namespace, clock::BootClock, registry, store::Store};
use fencepost_history::{Answer, What};
use futures_util::future::try_join_all;

use self::{
    guarded::Victim::{self, Command, Fencepost, Guardian},
    trial::{TTL, Trial, await_waiter},
};
use super::{
    Measured, cores, median,
    plot::{Plot, Span, millis},
};
use crate::{
    agent::{Client, Role},
    client_process::{AgentCommand, ClientProcess},
    deployment::{self, Hardware},
    lock::LOCK,
    recorder::Recorder,
    stop::{Stop, blocking, failed},
    time::now,
    topology::Topology,
};

/// The orders of kills that leave `fencepost` or its guardian alive, by their row in the table.
const ONE_SURVIVES: [(&str, &[&[Victim]]); 3] = [
    ("run: fencepost", &[&[Fencepost], &[Fencepost, Command], &[Command, Fencepost]]),
    ("run: the guardian", &[&[Guardian], &[Guardian, Command], &[Command, Guardian]]),
    ("run: only the command", &[&[Command]]),
];
/// All other orders.
const NONE_SURVIVES: [&[Victim]; 8] = [
    &[Fencepost, Guardian],
    &[Guardian, Fencepost],
    &[Fencepost, Guardian, Command],
    &[Guardian, Fencepost, Command],
    &[Fencepost, Command, Guardian],
    &[Guardian, Command, Fencepost],
    &[Command, Fencepost, Guardian],
    &[Command, Guardian, Fencepost],
];

const NOTES: [&str; 2] = [
    "run: the time counts from the end of the command's last process until the waiter's command runs. The first two rows \
     include the orders that also kill the command. If fencepost and the guardian are both killed, the lock can stay for \
     its TTL of 3 s.",
    "library: the time counts from the kill until a client on the same host has the lock. A newcomer starts after the kill.",
];

/// Who takes the lock of a killed process that uses the library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Waiter,
    Newcomer,
}

/// Runs the measurement, and returns it with the number of crashes after which two holders ran at the same time.
/// The program of `agent` must be `fencepost`. It calls `progress` with the next step and the share that is done.
///
/// # Errors
/// [`Stop::Missing`] names the package that has to be installed.
pub async fn measure(
    stores: &[Topology],
    agent: &AgentCommand,
    trials: u32,
    progress: &mut dyn FnMut(&str, f64),
) -> Result<(Measured, usize), Stop> {
    let mut rows = Vec::new();
    let mut spans = Vec::new();
    let mut all_overlaps = 0;

    for (number, &store) in stores.iter().enumerate() {
        let title = store.title();
        progress(title, number as f64 / stores.len() as f64);
        let deployment = blocking(move || deployment::start(store, &Hardware::default())).await?;
        let crashes = crashes(&deployment.url(), agent, trials).await;
        for (killed, done) in crashes.map_err(|stop| failed(format!("{title}: {stop}")))? {
            let times: Vec<f64> = done.iter().map(|trial| trial.nanos as f64 / 1e6).collect();
            let [low, high] = [f64::min, f64::max].map(|pick| times.iter().copied().reduce(pick).unwrap_or(0.0));
            let [middle, least, most] = [median(times).unwrap_or(0.0), low, high].map(millis);
            let overlaps = done.iter().filter(|trial| trial.overlap).count();
            all_overlaps += overlaps;
            rows.push(vec![title.into(), killed.into(), middle, least, most, format!("{overlaps} of {}", done.len())]);
            spans.push(Span { label: format!("{title}, {killed}"), low, high });
        }
    }

    progress("done", 1.0);
    let words: Vec<_> = stores.iter().map(|store| store.word()).collect();
    let measured = Measured {
        name: "crash",
        question: "How soon after a crash does the next client have the lock?",
        command: format!("fencepost lab measure crash --store {} --trials {trials}", words.join(",")),
        cores: cores(),
        columns: vec!["store", "killed", "median", "at least", "at most", "two holders"],
        rows,
        notes: NOTES.to_vec(),
        plot: Plot { title: "Time until the next holder: shortest and longest", least: 0.1, spans },
    };
    Ok((measured, all_overlaps))
}

/// All crashes on one store, by their row in the table.
async fn crashes(url: &str, agent: &AgentCommand, trials: u32) -> Result<Vec<(&'static str, Vec<Trial>)>, Stop> {
    let store = registry::open_store(url, Namespace::default(), BootClock::shared()).await.map_err(failed)?;
    let crash = |order| guarded::crash(&agent.program, url, &*store, order);
    let mut rows = Vec::new();
    for (killed, orders) in ONE_SURVIVES {
        let mut done = Vec::new();
        for order in (0..trials).flat_map(|_| orders) {
            done.push(crash(order).await?);
        }
        rows.push((killed, done));
    }

    let mut done = Vec::new();
    for _ in 0..trials {
        // These run side by side, since most of them wait for a TTL.
        done.extend(try_join_all(NONE_SURVIVES.map(crash)).await?);
    }

    rows.push(("run: fencepost and the guardian", done));
    for (killed, next) in [("library: before a waiter", Next::Waiter), ("library: before a newcomer", Next::Newcomer)] {
        let mut done = Vec::new();
        for _ in 0..trials {
            done.push(takeover(url, agent, &*store, next).await?);
        }
        rows.push((killed, done));
    }
    Ok(rows)
}

/// Kills a process that holds a lock through the library. Another process on its host takes the lock.
async fn takeover(url: &str, agent: &AgentCommand, store: &dyn Store, next: Next) -> Result<Trial, Stop> {
    let recorder = Recorder::default();
    let claim = async |name: &str| {
        let role = Role { name: name.to_owned(), client: Client::Library, url: url.to_owned(), pace: 100 };
        let no_resource = (Ipv4Addr::LOCALHOST, 0).into();
        let mut client = ClientProcess::start(&role, agent, None, None, true, recorder.clone(), no_resource).await?;
        let (grant, waits) = client.begin_to_acquire(TTL, None).await?;
        Ok::<_, Stop>((client, grant, waits))
    };

    let (mut holder, _, waits) = claim("holder").await?;
    waits.done().await?;
    let mut waiter = None;
    if next == Next::Waiter {
        waiter = Some(claim("next").await?);
        await_waiter(store, LOCK).await?;
    }

    let killed = now();
    holder.kill().await?;
    let (mut client, grant, waits) = if let Some(waiter) = waiter { waiter } else { claim("next").await? };
    waits.done().await?;
    client.release(&grant).await?.done().await?;
    let mut events = recorder.events().into_iter();
    let granted = events.rfind(|event| matches!(event.what, What::Ok { answer: Answer::Granted, .. }));
    let granted = granted.ok_or_else(|| failed("the client reported no grant"))?.at;
    Ok(Trial { nanos: granted.saturating_sub(killed), overlap: granted < killed })
}
