//! What the subcommands of `lab` need to start servers and clients, and to end them after a signal.

use fencepost_lab::AgentCommand;
use tokio::runtime::Runtime;

use crate::{arguments::Global, os::signals::interrupted, output::exit::Ending};

/// The command that starts this program as a client process.
pub(super) fn agent_command() -> Result<AgentCommand, Ending> {
    let program = std::env::current_exe().map_err(|error| Ending::internal(error.to_string()))?;
    Ok(AgentCommand { program, arguments: vec!["lab".into(), "agent".into()] })
}

/// Runs `work` until it completes or a signal asks this process to end. A signal drops `work`, which ends its
/// processes.
pub(super) fn until_interrupted<T>(
    global: &Global,
    work: impl Future<Output = Result<T, Ending>>,
) -> Result<T, Ending> {
    if global.verbose == 0 {
        hush_workers();
    }
    runtime()?.block_on(async {
        // Listen for signals before the work starts a server, so that no server outlives this process.
        let interrupted = interrupted();
        tokio::select! {
            done = work => done,
            signal = interrupted => {
                fencepost_lab::give_up();
                Err(Ending::interrupted(signal))
            }
        }
    })
}

/// A runtime of many threads, for many servers and clients at once.
fn runtime() -> Result<Runtime, Ending> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.map_err(|error| Ending::internal(format!("cannot start: {error}")))
}

/// Hides panics on the runtime's threads. If a server's driver panics, the verdict has the reason; after an interrupt,
/// it does not matter.
fn hush_workers() {
    let main = std::thread::current().id();
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if std::thread::current().id() == main {
            default_hook(panic);
        }
    }));
}
