//! A client process of a storm. It reads orders from stdin and writes observations to stdout, a line of JSON each.

mod command;
mod front_end;
mod library;
mod service;

use std::{
    cell::Cell,
    io::{self, Write},
    sync::Arc,
};

use fastrand::Rng;
use fencepost::clock::BootClock;
use fencepost_workload::{Fact, Mix, Observation, TTL, Task, Wanted};
use futures_util::future::join_all;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    sync::mpsc,
};

use self::front_end::Client;
pub use self::front_end::FrontEnd;
pub(super) use self::front_end::{Order, Role};

/// The number of the task that probes for stalls. It is above those of all other tasks.
const PROBER: usize = 99;

/// Runs the client with this role until its input ends. `fencepost lab storm-client ROLE` calls it.
///
/// # Errors
/// If the role or an order is not valid, or a program cannot be started.
pub fn run(role: &str) -> io::Result<()> {
    let role: Role = serde_json::from_str(role)?;
    let rng = Rng::with_seed(role.seed);
    let mut task =
        Task { name: role.name.clone(), rng, mix: Mix::FULL, clock: BootClock::shared(), sink: Arc::new(print) };
    // The library's own tasks run on the second thread, so that they race with the operations.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(async {
        match &role.front_end {
            FrontEnd::Library => obey(&library::Library::open(&role.url, &mut task).await, task).await,
            FrontEnd::Command(program) => obey(&command::Run { program, url: &role.url }, task).await,
            FrontEnd::Service(program) => obey(&service::Services::start(program, &role, &mut task).await?, task).await,
            FrontEnd::Python(_) => Err(io::Error::other("this client is a script for Python")),
        }
    })
}

async fn obey<C: Client>(client: &C, mut main: Task) -> io::Result<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut next_order = async || -> io::Result<Order> {
        Ok(serde_json::from_str(&lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?)?)
    };
    main.report(Fact::Done);

    let settling = Cell::new(false);
    let work = async |mut task: Task| {
        while !settling.get() {
            client.step(&mut task).await;
            task.rest(C::REST).await;
        }
    };
    let tasks = join_all((0..C::TASKS).map(|number| work(main.fork(number))));
    let mut prober = main.fork(PROBER);
    let probes = async {
        while !settling.get() {
            client.probe(&prober).await;
            prober.rest(3).await;
        }
    };
    // A slow client skips bursts, so that they do not pile up.
    let (burst, mut due) = mpsc::channel(1);
    let bursts = async {
        while due.recv().await.is_some() {
            client.burst(&mut main).await;
        }
    };
    let orders = async {
        while let Ok(Order::Burst) = next_order().await {
            let _ = burst.try_send(());
        }
        drop(burst);
        settling.set(true);
    };
    tokio::join!(tasks, probes, bursts, orders);

    for lock in client.locks() {
        while !client.try_to_take(&mut main, Wanted::patiently(lock, TTL)).await {
            main.report(Fact::Failed { why: format!("lock {lock} was not granted") });
            main.rest(5).await;
        }
    }
    client.check_progress(&mut main).await;
    main.report(Fact::Done);

    while next_order().await.is_ok() {
        while client.finds_leftovers(&mut main).await {
            main.rest(5).await;
        }
        main.report(Fact::Done);
    }
    Ok(())
}

fn print(observation: Observation) {
    let mut line = serde_json::to_vec(&observation).expect("an observation has only strings and numbers");
    line.push(b'\n');
    if io::stdout().write_all(&line).is_err() {
        std::process::exit(0); // the storm has ended
    }
}
