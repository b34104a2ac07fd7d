//! Runs the user's command under a lease, and makes sure that it ends before the lease does.
//!
//! The [`supervisor`] renews the lease, and sends each new deadline over the [`wire`] to the [`guardian`], a forked
//! process that starts and stops the command. ARCHITECTURE.md draws these processes. The [`relay`] passes the command's
//! output on, and [`history`] records how it has ended, which `supervisor/ending.rs` turns into the exit code. If
//! processes outlive the command, [`kinds`] sorts them, [`background`] follows them, and `guardian/outliving.rs` decides
//! what becomes of them.

pub(crate) mod background;
pub(crate) mod drain;
pub(crate) mod guardian;
pub(crate) mod history;
mod kinds;
pub(crate) mod origin;
pub(crate) mod relay;
mod start_failure;
pub(crate) mod supervisor;
pub(crate) mod traps;
pub(crate) mod wire;
