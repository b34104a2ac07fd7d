//! Wakes tasks that wait for a change of a cell, in a client that receives the messages for all cells on one connection
//! (W2).

use std::{collections::HashMap, sync::Arc};

use tokio::sync::{Notify, futures::Notified};

use crate::mutex::Mutex;

/// A notifier for each cell that tasks wait for. A cell's *mark* is the text that names it in the store's messages.
#[derive(Debug, Default)]
pub struct Bells(Mutex<HashMap<String, Notifier>>);

#[derive(Debug, Default)]
struct Notifier {
    notify: Arc<Notify>,
    listeners: usize,
}

/// One task that waits for changes of a cell. When the last one is dropped, the cell's entry is removed.
#[derive(Debug)]
pub struct Listening<'a> {
    bells: &'a Bells,
    mark: String,
    notify: Arc<Notify>,
}

impl Bells {
    /// Listens for changes of the cell with this mark.
    pub fn listen(&self, mark: String) -> Listening<'_> {
        let mut bells = self.0.lock();
        let notifier = bells.entry(mark.clone()).or_default();
        notifier.listeners += 1;
        let notify = notifier.notify.clone();
        drop(bells);
        Listening { bells: self, mark, notify }
    }

    /// Wakes the tasks that wait for the cell with this mark.
    pub fn ring(&self, mark: &str) {
        if let Some(notifier) = self.0.lock().get(mark) {
            notifier.notify.notify_waiters();
        }
    }

    /// Whether no task waits.
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Wakes all tasks, since messages may have been lost.
    pub fn ring_all(&self) {
        self.0.lock().values().for_each(|notifier| notifier.notify.notify_waiters());
    }
}

impl Listening<'_> {
    /// The next notification. To miss none, call this before you look at the cell (W1).
    pub fn rung(&self) -> Notified<'_> {
        self.notify.notified()
    }
}

impl Drop for Listening<'_> {
    /// The last listener of a cell removes its notifier.
    fn drop(&mut self) {
        let mut bells = self.bells.0.lock();
        let Some(notifier) = bells.get_mut(&self.mark) else { return };
        notifier.listeners -= 1;
        if notifier.listeners == 0 {
            bells.remove(&self.mark);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_notifier_is_removed_with_its_last_listener() {
        let bells = Bells::default();
        let together = Barrier::new(2);
        let listen = || {
            for key in 0..3_000 {
                let listening = bells.listen(key.to_string());
                together.wait();
                drop(listening);
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(listen);
            scope.spawn(listen);
        });
        assert_eq!(bells.0.lock().len(), 0);
    }
}
