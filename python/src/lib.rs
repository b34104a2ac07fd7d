//! The native part of the Python package `fencepost`.
//!
//! This crate is not a public API, so any release can change it.
//!
//! It translates between Python and the crate `fencepost`, and holds no logic of locks. The classes that users see are
//! in `fencepost/`; they get everything from here.
//!
//! # Design
//!
//! **No thread of the Rust runtime ever takes the GIL.** A Python program can keep the GIL for minutes, and its leases
//! must be renewed meanwhile. So the runtime puts results, log records and metrics where Python fetches them. Rejected:
//! calling back into Python when something happens.
//!
//! **Every operation is a [`Call`](call::Call).** Python then waits for it in a thread, or awaits it on an event loop,
//! so each operation is translated once.

mod call;
mod client;
mod errors;
mod forks;
mod lease;
mod monitoring;
mod os;
mod password;
mod patterns;
mod recorder;
mod recording;
mod sandbox;
mod scheduled;
mod spans;
mod store;
mod tables;
mod values;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// No value here is left half changed by a panic.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[pyo3::pymodule]
mod _native {
    #[cfg(feature = "mysql")]
    #[pymodule_export]
    use crate::tables::strict_mysql_table;
    #[cfg(feature = "postgres")]
    #[pymodule_export]
    use crate::tables::strict_postgres_table;
    #[pymodule_export]
    use crate::{
        call::{Call, Mailbox, Ticket},
        client::{Client, ReadWrite, Reentrant, is_lock_name},
        errors::masked,
        lease::Lease,
        monitoring::{end_log, next_records},
        patterns::{FencedFile, Rate, fence_key, rate_statements},
        recorder::{describe_series, metrics_now, want_samples},
        recording::Recording,
        sandbox::{advance_sandbox, begin_sandbox, break_in_sandbox, end_sandbox},
        scheduled::{Schedule, TickRun, Timer},
        spans::seconds,
        store::close_all,
        tables::{Statements, advisory_key, fence_setting, migrate, quoted_table, shared_statements},
        values::{
            CellTurn, Leaders, Turn, Work, cell_turn, kept, leaders, once, once_per, payload_bytes, read_cell, set_cell,
        },
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    #[pymodule_export]
    const MAX_ATTEMPTS: u32 = fencepost::scheduler::MAX_ATTEMPTS;
    #[pymodule_export]
    const FENCED_CALL_SCRIPT: &str = fencepost::patterns::bindings::FENCED_CALL;
    #[pymodule_export]
    const RATE_SCRIPT: &str = fencepost::patterns::bindings::RATE;
    /// It is compiled in, because bundlers such as PyInstaller leave out a package's data files.
    #[pymodule_export]
    const RENEW_KEY_SCRIPT: &str = include_str!("renew_key.lua");

    #[pymodule_init]
    fn init() {
        crate::forks::notice_fork();
        crate::monitoring::install();
        crate::recorder::install();
    }

    /// Call it in the child of a fork.
    #[pyo3::pyfunction]
    fn forked() {
        crate::forks::notice_fork();
        fencepost::fork::in_child(); // in a namespace of its own, a child can have its parent's id
    }
}
