//! Opens the store and acquires the locks.
//!
//! A subcommand starts its [`wait_timeout`], opens a [`connection`] and sends a [`request`], while [`long_wait`] tells
//! the user who holds the lock. The result is a lease with its [`grant_info`], or for a script a [`detached`] lease that
//! later calls name by its owner token.

pub(crate) mod connection;
pub(crate) mod detached;
pub(crate) mod grant_info;
pub(crate) mod long_wait;
pub(crate) mod outer;
pub(crate) mod request;
pub(crate) mod wait_timeout;
