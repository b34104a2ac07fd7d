//! Ends a command whose guardian has died.

use std::time::Duration;

use fencepost::clock::{self, BootClock, Clock};
use rustix::process::Signal;

use crate::{
    os::{self, Change, tree::Tree},
    running::guardian::plan::KILLING_LASTS,
};

/// Kills all processes below this one. If some do not die, it returns those that the system shows.
pub(super) async fn kill(mut tree: Tree) -> Option<Vec<i32>> {
    let give_up = BootClock.now().after(KILLING_LASTS);
    loop {
        while let Change::Of(..) = tree.next_change() {}
        if let Change::NoneLeft = tree.next_change() {
            return None;
        }
        if BootClock.now() >= give_up {
            return Some(tree.alive());
        }
        tree.signal_all(Signal::KILL, os::any_group);
        clock::sleep(&BootClock, Duration::from_millis(2)).await;
    }
}

/// The message about processes that did not die. The list is empty if the system does not show them.
pub(super) fn running_on(processes: &[i32]) -> String {
    let which = if processes.is_empty() { "the system does not show them".into() } else { format!("{processes:?}") };
    format!("fencepost could not end these processes, which continue without the lock: {which}")
}
