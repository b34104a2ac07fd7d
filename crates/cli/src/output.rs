//! Everything that `fencepost` itself tells its caller: results on [`stdout`], messages and the log on [`stderr`], the
//! [`exit`] code, and its state for [`systemd`].

pub(crate) mod display;
pub(crate) mod exit;
pub(crate) mod log_line;
pub(crate) mod logging;
#[cfg(feature = "bench")]
pub(crate) mod progress;
pub(crate) mod stderr;
pub(crate) mod stdout;
pub(crate) mod store_used;
pub(crate) mod systemd;
