//! Runs the asynchronous work of a subcommand.

use std::pin::{Pin, pin};

use crate::{arguments::Global, os::signals, output::exit::Ending};

/// Starts the log, and runs a subcommand's work.
pub(crate) fn run(global: &Global, work: impl Future<Output = Result<Ending, Ending>>) -> Ending {
    global.start_logging();
    block_on(work)
}

/// Like [`run`], for work that only a signal ends. The kernel does not end process 1 of a container for a signal, so
/// that process must listen.
pub(crate) fn run_until_signal(global: &Global, work: impl Future<Output = Result<Ending, Ending>>) -> Ending {
    if std::process::id() == 1 { run_in_whole_steps(global, work) } else { run(global, work) }
}

/// Like [`run`], but a signal that can be caught stops or ends the process only at an await point of `work`.
pub(crate) fn run_in_whole_steps(global: &Global, work: impl Future<Output = Result<Ending, Ending>>) -> Ending {
    run(global, async {
        let Ok(signals) = signals::hold().and_then(signals::Signals::of) else { return work.await };
        tokio::select! {
            biased; // busy work would use up the task's budget first
            signal = signals.next_end() => Ok(Ending::interrupted(signal)),
            ending = work => ending,
        }
    })
}

/// Runs `work` on a runtime of this one thread.
pub(crate) fn block_on(work: impl Future<Output = Result<Ending, Ending>>) -> Ending {
    // With one type for the work of all subcommands, the runtime is compiled once.
    let work: Pin<&mut dyn Future<Output = _>> = pin!(work);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Ending::internal(format!("cannot start: {error}")),
    };
    let ending = runtime.block_on(work);
    runtime.shutdown_background();
    ending.unwrap_or_else(|ending| ending)
}
