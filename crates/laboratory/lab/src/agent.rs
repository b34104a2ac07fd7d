//! The client process, which the laboratory can pause and kill.
//!
//! Each line on its standard input is an [`Order`], and each line on its standard output is a [`Message`]: an event for
//! the history, or the outcome of an order. The clients in Python speak the same protocol.
//!
//! # Design
//!
//! **Each client is a process,** because a task cannot be stopped or killed. Orders wait in a pipe while the process is
//! stopped, so it carries them out as soon as it wakes. They then race with the watchdog, as the code of a real holder
//! does.

mod library;
mod naive;
mod paced;
pub(crate) mod protocol;
mod recording;
mod resource_client;

pub use self::protocol::{Client, Message, Order, Outcome, Role, Task};

/// Runs the process until its input ends.
///
/// # Errors
/// When the store cannot be opened.
pub fn run(role: Role) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        match role.client {
            Client::Library | Client::Fenced => library::serve(role).await,
            Client::Naive | Client::Monotonic | Client::Counter | Client::Advisory => naive::serve(role).await,
            Client::RedisPy | Client::Kazoo | Client::Etcdctl => Err("it runs in a Python process".into()),
        }
    })
}
