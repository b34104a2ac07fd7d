//! Reports who holds the lock when a wait is long. Otherwise a waiting script looks like a hanging one.

use std::{io::IsTerminal, pin::pin, time::Duration};

use fencepost::{
    Efficiency, LockName, Locks,
    clock::{self, BootClock},
};

use crate::{
    arguments::Global,
    output::{display, exit},
};

/// The delay of the message on a terminal, where a person expects a quick answer.
const ON_A_TERMINAL: Duration = Duration::from_secs(3);
/// The delay without a terminal. Shorter waits are not worth a line in a log, or a mail from cron.
const ELSEWHERE: Duration = Duration::from_secs(10);

/// One message for a long wait.
pub(crate) struct LongWait<'a> {
    global: &'a Global,
    locks: &'a Locks<Efficiency>,
    names: &'a [LockName],
    usual_since_unix_ms: Option<u64>,
}

impl<'a> LongWait<'a> {
    pub(crate) fn new(global: &'a Global, locks: &'a Locks<Efficiency>, names: &'a [LockName]) -> Self {
        Self { global, locks, names, usual_since_unix_ms: None }
    }

    /// For a timer on many hosts: a holder that began at this time or later does the work of this call. Such a holder
    /// is reported only on a terminal, so that cron sends no mail.
    pub(crate) fn usual_since(self, unix_ms: Option<u64>) -> Self {
        Self { usual_since_unix_ms: unix_ms, ..self }
    }

    /// Awaits `waiting`, and prints the message meanwhile.
    pub(crate) async fn beside<T>(self, waiting: impl Future<Output = T>) -> T {
        let mut waiting = pin!(waiting);
        tokio::select! {
            biased;
            answer = &mut waiting => answer,
            () = self.report_holder(), if self.global.warns() => waiting.await,
        }
    }

    async fn report_holder(&self) {
        let is_watched = self.global.verbose > 0 || std::io::stderr().is_terminal();
        let usual_since = self.usual_since_unix_ms.filter(|_| !is_watched);

        // A lock can be free for a moment between two holders, and the store can be unreachable.
        loop {
            clock::sleep(&BootClock, if is_watched { ON_A_TERMINAL } else { ELSEWHERE }).await;
            for name in self.names {
                let states = self.locks.store().inspect(Some(name)).await.unwrap_or_default();
                let holders: Vec<_> = states.into_iter().flat_map(|state| state.holders).collect();
                let Some(oldest) = holders.iter().min_by_key(|holder| holder.since_unix_ms) else { continue };
                if usual_since.is_some_and(|usual| oldest.since_unix_ms.is_none_or(|since| since >= usual)) {
                    return;
                }
                let held = match holders.len() {
                    1 => "is held by".to_owned(),
                    many => format!("has {many} holders, among them"),
                };
                return exit::say(&format!("waiting: {name} {held} {}", display::holder(oldest)));
            }
        }
    }
}
