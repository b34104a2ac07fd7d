//! Decides which signals end the supervisor while no command runs.
//!
//! # Design
//!
//! **A standby ignores HUP, USR1 and USR2.** Operators send them to every host, to reload a service or rotate its logs,
//! and a standby that died of them would leave nobody to take over. The HUP of a closed terminal still ends it.

use std::time::Duration;

use fencepost::clock::{self, BootClock};
use rustix::process::Signal;

use super::Supervisor;
use crate::{
    os::{Caught, terminal::Terminal},
    output::exit::{self, Ending},
    running::guardian::Role,
};

/// A terminal emulator can send HUP a moment before it closes the terminal.
const TERMINAL_CLOSES_WITHIN: Duration = Duration::from_secs(1);

impl Supervisor<'_> {
    /// The result of `work`, unless a signal ends this process first.
    pub(crate) async fn unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Result<T, Ending> {
        tokio::select! {
            biased;
            answer = work => Ok(answer),
            signal = self.next_interruption() => Err(Ending::interrupted(signal)),
        }
    }

    /// Whether this process had a terminal at its start, and has none now.
    pub(super) fn has_lost_terminal(&self) -> bool {
        self.terminal.is_some() && Terminal::of_this_session().is_none()
    }

    async fn next_interruption(&self) -> Caught {
        loop {
            let caught = self.signals.next_end().await;
            let name = match Signal::from_named_raw(caught.number).filter(|_| self.locked.role == Role::Leader) {
                Some(Signal::HUP) if caught.by_key || self.terminal_closes().await => return caught,
                Some(Signal::HUP) => "HUP",
                Some(Signal::USR1) => "USR1",
                Some(Signal::USR2) => "USR2",
                _ => return caught,
            };
            if !self.locked.global.quiet {
                exit::say(&format!("ignored {name}, because this process does not lead and runs no command"));
            }
        }
    }

    async fn terminal_closes(&self) -> bool {
        if self.terminal.is_some() && !self.has_lost_terminal() {
            clock::sleep(&BootClock, TERMINAL_CLOSES_WITHIN).await;
        }
        self.has_lost_terminal()
    }
}
