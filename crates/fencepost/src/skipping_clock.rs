//! The clock of the memory store in the tests of Python, Node and Java programs.

use std::time::{Duration, SystemTime};

use fencepost_core::{
    clock::{self, BootClock, Clock, Moment},
    store::BoxFuture,
};
use tokio::sync::watch;

/// The machine's clock plus what a test has skipped. On a clock that stood still, no `wait` would end.
#[derive(Clone, Debug, Default)]
pub struct SkippingClock {
    skipped: watch::Sender<Moment>,
}

impl SkippingClock {
    /// Moves this clock and its clones forward, and ends the sleeps that are over by then.
    pub fn skip(&self, span: Duration) {
        self.skipped.send_modify(|skipped| *skipped = skipped.after(span));
    }

    /// Returns how far this clock is ahead of the machine's.
    pub fn ahead(&self) -> Duration {
        Duration::from_nanos(self.skipped.borrow().as_nanos())
    }
}

impl Clock for SkippingClock {
    fn now(&self) -> Moment {
        BootClock.now().after(self.ahead())
    }

    fn sleep_until(&self, until: Moment) -> BoxFuture<'static, ()> {
        let clock = self.clone();
        let mut skips = self.skipped.subscribe();
        Box::pin(async move {
            while clock.now() < until {
                clock::within(&BootClock, until.since(clock.now()), skips.changed()).await;
            }
        })
    }

    fn wall(&self) -> SystemTime {
        BootClock.wall() + self.ahead()
    }
}
