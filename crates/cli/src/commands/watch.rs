//! `fencepost watch`: follows one lock.

mod changes;

use std::slice;

use fencepost::{
    LockName,
    claim::LockState,
    clock::{self, BootClock},
    watch,
};

use self::changes::Change;
use crate::{
    acquiring::connection,
    arguments::Global,
    listing::{LOOK_EVERY, free, look, patiently, until_nobody_reads, view::Lock},
    output::{display, exit::Ending, stdout},
    runtime,
};

/// Prints each change of one lock's holders and waiters, until a signal arrives or the reader of stdout is gone.
pub(crate) fn watch(global: &Global, name: &LockName) -> Ending {
    let store_hint = global.wrong_store_hint();
    runtime::run_until_signal(global, async {
        let locks = connection::browse(global).await?;
        let mut seen = LockState { name: name.clone(), holders: Vec::new(), waiters: Vec::new() };
        // Without this message, people would see no output for a free lock. With `--json`, `watch` prints only events.
        let mut idle = (!global.json).then(|| free(format!("{name} is free; waiting for changes"), store_hint));

        loop {
            let now = tokio::select! {
                biased; // without a change, no write would notice that the reader is gone
                () = until_nobody_reads() => return Ok(Ending::answered()),
                now = patiently(global, async || look(&locks, name).await) => now?,
            };

            for change in watch::changes(slice::from_ref(&seen), slice::from_ref(&now)).into_iter().map(Change::of) {
                let line = if global.json { stdout::to_json(&change) } else { display::harmless(&change.to_string()) };
                if !stdout::write(format!("{line}\n").as_bytes())? {
                    return Ok(Ending::answered());
                }
            }

            if let Some(idle) = idle.take().filter(|_| Lock::of(&now, &[]).is_free()) {
                idle.report(false, global.quiet);
            }
            seen = now;
            clock::sleep(&BootClock, LOOK_EVERY).await;
        }
    })
}
