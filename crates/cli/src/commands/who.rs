//! `fencepost who`: shows one lock.

use fencepost::LockName;

use crate::{
    acquiring::connection,
    arguments::Global,
    listing::{
        allowed, free, look, running_once,
        runs::Run,
        view::{self, Lock},
        wildcard_hint,
    },
    output::{exit::Ending, stdout},
    runtime,
};

/// Prints one lock's holders and waiters, and the members of the group of that name.
pub(crate) fn who(global: &Global, name: &LockName) -> Ending {
    let store_hint = global.wrong_store_hint();
    runtime::run(global, async {
        let locks = connection::browse(global).await?;
        let state = look(&locks, name).await?;
        let members = locks.capabilities().cells.then_some(locks.members_of(name.as_str()));
        let members = match members {
            Some(members) => allowed(global, members.await)?,
            None => Vec::new(),
        };

        // A user who may read only locks still sees the lock.
        let job = locks.jobs().get(name.as_str()).await.unwrap_or_default();
        let mut lock = Lock::of(&state, &members);
        lock.last_run = job.runs.first().map(Run::of);
        lock.store_used = global.store_used();

        let last_run = lock.last_run.as_ref().map(|run| format!("last run: {run}"));
        Ok(if global.json {
            stdout::print_json(&lock)
        } else if lock.is_free() {
            let hint = running_once(&locks, name).await.or(last_run).or(wildcard_hint(name.as_str())).or(store_hint);
            free(format!("{name} is free"), hint)
        } else {
            stdout::print(&view::table(&[lock])).adding_any(last_run)
        })
    })
}
