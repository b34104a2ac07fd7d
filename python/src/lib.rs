//! The native part of the Python package `fencepost`.
//!
//! It translates between Python and the crate `fencepost`, and holds no logic of locks. The classes that users see are in `fencepost/`;
//! they get everything from here.
//!
//! # Design
//!
//! **No thread of the Rust runtime ever takes the GIL.** A Python program can keep the GIL for minutes, and its leases must be renewed
//! meanwhile. So the runtime puts results, log records and metrics where Python fetches them. Rejected: calling back into Python when
//! something happens.
//!
//! **Every operation is a [`Call`](call::Call).** Python then waits for it in a thread, or awaits it on an event loop, so each operation
//! is translated once.

mod call;
mod client;
mod errors;
mod forks;
mod lease;
mod monitoring;
mod spans;
mod values;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use crate::{
        call::{Call, Mailbox, Ticket},
        client::{Client, ReadWrite, close_all, directories_of, migrate, open},
        lease::Lease,
        monitoring::{end_log, metrics_now, next_records},
        values::{Leaders, Turn, Work, leaders, once, once_per, read_cell, set_cell},
    };

    #[pymodule_init]
    fn init() {
        crate::forks::notice_fork();
        crate::monitoring::install();
    }

    /// Call it in the child of a fork.
    #[pyo3::pyfunction]
    fn forked() {
        crate::forks::notice_fork();
        fencepost::fork::in_child(); // in a namespace of its own, a child can have its parent's id
    }
}
