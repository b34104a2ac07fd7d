use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::SystemTime,
};

use fencepost_core::{
    clock::{BootClock, Clock, Moment},
    memory::MemorySpace,
    store::BoxFuture,
};
use tokio::{runtime::Builder, time::Instant};

use crate::{
    rules::list::Declared,
    site::{DoesNotApply, Site, Tampering, Verdict},
    steps::bare::CLOCK,
};

/// A memory space of its own.
#[derive(Debug)]
pub struct MemorySite {
    name: String,
}

/// A fresh space.
pub async fn memory() -> MemorySite {
    static SITES: AtomicU64 = AtomicU64::new(0);
    MemorySite { name: format!("site-{}", SITES.fetch_add(1, Ordering::Relaxed)) }
}

impl MemorySite {
    fn space(&self) -> MemorySpace {
        MemorySpace::named(&self.namespace(), &self.name)
    }
}

impl Site for MemorySite {
    fn url(&self) -> String {
        format!("memory:{}", self.name)
    }

    fn apart(&self) -> Verdict {
        Err(DoesNotApply("a memory space lives in one process"))
    }

    fn tamper<'a>(&'a self, how: Tampering<'a>) -> BoxFuture<'a, Verdict> {
        Box::pin(async move {
            match how {
                Tampering::Delete(name) => {
                    self.space().delete(name);
                    Ok(())
                }
                _ => Err(DoesNotApply("nobody but its clients can change a memory space")),
            }
        })
    }

    fn leftovers(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let records = self.space().records();
            if records == 0 { Vec::new() } else { vec![format!("{records} records")] }
        })
    }
}

/// Checks a rule on a fresh space. The time stands still while a task can run, and then jumps to the next timer.
#[allow(clippy::disallowed_methods)] // this makes the clock
pub(super) fn judge_in_virtual_time(rule: &Declared) -> Verdict {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().expect("a runtime");
    let site = async {
        CLOCK.set(Arc::new(VirtualClock { began: Instant::now(), moment: BootClock.now(), wall: BootClock.wall() }));
        memory().await
    };
    crate::judge_on(&runtime, site, &|site| (rule.check)(site))
}

/// Follows the time of a Tokio runtime.
#[derive(Debug)]
struct VirtualClock {
    began: Instant,
    /// The machine's clocks at that instant.
    moment: Moment,
    wall: SystemTime,
}

impl Clock for VirtualClock {
    fn now(&self) -> Moment {
        self.moment.after(self.began.elapsed())
    }

    fn sleep_until(&self, until: Moment) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(until.since(self.now())))
    }

    fn wall(&self) -> SystemTime {
        self.wall + self.began.elapsed()
    }
}
