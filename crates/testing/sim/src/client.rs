//! Runs the real client in Tokio's paused time: the facade, its background tasks, the primitives, moves and the engine.
//! Only the clocks, the network and the server are simulated. Workload and judge are those of `fencepost lab storm`.
//!
//! ```text
//! cargo run -p fencepost-sim -- client 0..1000   # reports each seed that breaks a promise
//! cargo run -p fencepost-sim -- client 4711      # prints the history of one seed
//! ```
//!
//! # Design
//!
//! **A pause holds back timers and replies.** Nothing else wakes a client, so the library needs no hook for it. A crash
//! is a pause without an end. Rejected: `turmoil` and `madsim`, which simulate sockets, while the engine uses none.
//!
//! **Requests trigger the faults.** Clients mostly sleep, so faults at random times would seldom hit an operation.
//!
//! **The library has no randomness that a seed cannot decide.** Each `select!` is biased, and nothing depends on the
//! order of a map with a random hasher. Rejected: seeding Tokio, which needs `--cfg tokio_unstable` in every build.

mod actors;
mod backend;
mod network;
mod process;
mod progress;
mod scenario;
mod server;
mod spent;
#[cfg(test)]
mod tests;
mod time;
mod world;

use std::{cell::RefCell, panic, sync::Once};

use fencepost_core::owner::with_predictable_owners;
use fencepost_workload::{Broken, Violation};

pub use self::world::Outcome;
use self::{scenario::Scenario, world::World};

/// Runs the scenario of a seed.
pub fn run(seed: u64) -> Outcome {
    simulate(seed, None)
}

/// The same run, with its history.
pub fn trace(seed: u64) -> Outcome {
    simulate(seed, Some(String::new()))
}

fn simulate(seed: u64, history: Option<String>) -> Outcome {
    record_panics();
    let mut rng = fastrand::Rng::with_seed(seed);
    fastrand::seed(rng.u64(..));
    let mut outcome = with_predictable_owners(rng.u64(..), || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime without I/O needs nothing of the system").block_on(async {
            let world = World::new(Scenario::draw(&mut rng), rng, history);
            actors::play(&world).await;
            world.outcome()
        })
    });
    outcome.violations.splice(..0, PANICS.take().into_iter().map(|panic| Violation::new(Broken::Health, 0, panic)));
    outcome
}

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Tokio catches the panic of a background task, so a failed assertion there would go unnoticed.
fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
            previous(panic);
        }));
    });
    PANICS.take();
}
