//! The clock that measures lease deadlines, and a manual clock that lets a test expire a lease without waiting.
//!
//! The default, [`BootClock`], keeps counting while the machine is suspended, so a process notices an expired lease
//! when it wakes up. When a *virtual machine* is paused or migrated, however, all its clocks stop. No client can notice
//! that, and only a fence protects your data.

mod alarm;
mod manual;

use std::{
    fmt,
    sync::{Arc, LazyLock},
    time::{Duration, SystemTime},
};

pub use manual::ManualClock;

use crate::{os, store::BoxFuture};

/// A point in time on a [`Clock`], in nanoseconds since that clock's own starting point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(u64);

impl Moment {
    /// Later than every other moment.
    pub const END: Moment = Moment(u64::MAX);

    /// The moment `nanos` nanoseconds after the clock's beginning.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the clock's beginning.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// This moment plus `span`; [`Moment::END`] if that overflows (after 584 years).
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// The time from `earlier` to this moment; zero if `earlier` is not earlier.
    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// The instant *before* a request was sent: a lease counts from it (T1).
///
/// It has a type of its own, so nobody can use the time of a reply by mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sent(Moment);

impl Sent {
    /// Reads the clock; call it before the request leaves.
    pub fn now(clock: &dyn Clock) -> Self {
        Self(clock.now())
    }

    /// A known moment, for tests and for stores that count from an earlier request.
    pub const fn at(moment: Moment) -> Self {
        Self(moment)
    }

    /// The instant.
    pub const fn moment(self) -> Moment {
        self.0
    }
}

/// A source of time and timers. Use [`BootClock`] in production and [`ManualClock`] in tests.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the current moment.
    fn now(&self) -> Moment;

    /// Waits until `until`, and returns immediately if that has passed. The future is cancel safe.
    fn sleep_until(&self, until: Moment) -> BoxFuture<'static, ()>;

    /// Returns the time of day. Lease deadlines never depend on it.
    fn wall(&self) -> SystemTime;
}

/// Waits for `span` on `clock`. The future is cancel safe.
pub fn sleep(clock: &dyn Clock, span: Duration) -> BoxFuture<'static, ()> {
    clock.sleep_until(clock.now().after(span))
}

/// Runs `work` with a timeout of `span` on `clock`, and returns `None` if that expires first.
///
/// # Cancel safety
/// This call is as cancel safe as `work` is.
pub async fn within<T>(clock: &dyn Clock, span: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = sleep(clock, span) => None,
    }
}

/// Returns the time of day on `clock`, in milliseconds since 1970.
pub fn wall_unix_ms(clock: &dyn Clock) -> u64 {
    let since = clock.wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The default clock, which keeps counting while the machine is suspended.
///
/// It reads `CLOCK_BOOTTIME` on Linux, `CLOCK_MONOTONIC` on macOS, and the performance counter on Windows.
#[derive(Debug, Default, Clone, Copy)]
pub struct BootClock;

impl BootClock {
    /// Returns this clock in an `Arc`, which is the form that clients and stores take.
    pub fn shared() -> Arc<dyn Clock> {
        Arc::new(Self)
    }

    /// A UUID that tells this start of the machine, and of its clock, from others. A container can have its own.
    ///
    /// # Errors
    /// If the system hides it, or has none.
    pub fn boot_id(self) -> std::io::Result<String> {
        os::boot_id()
    }

    /// By how many seconds a time namespace shifts the clock of this process.
    pub fn shift(self) -> i64 {
        static SHIFT: LazyLock<Option<i64>> = LazyLock::new(os::clock_shift);
        SHIFT.unwrap_or(0)
    }

    /// The time as the host counts it, for moments that processes share.
    pub fn of_host(self) -> Moment {
        Moment(self.now().0.saturating_add_signed(self.shift().saturating_mul(-1_000_000_000)))
    }
}

impl Clock for BootClock {
    fn now(&self) -> Moment {
        Moment(os::now())
    }

    fn sleep_until(&self, until: Moment) -> BoxFuture<'static, ()> {
        Box::pin(alarm::Sleep::until(until))
    }

    #[allow(clippy::disallowed_methods)] // the one place that reads the wall clock, for display
    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }
}

/// Formats a time in milliseconds since 1970 as RFC 3339 in UTC, as in `2024-02-29T23:59:59Z`.
pub fn instant(unix_ms: u64) -> String {
    // A damaged record can hold any time, and formatting panics after the year 9999.
    const END_OF_9999: u64 = 253_402_300_799;
    let since_epoch = Duration::from_secs((unix_ms / 1000).min(END_OF_9999));
    humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + since_epoch).to_string()
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn t2_a_sleep_ends_by_the_clock_it_was_set_on() {
        let clock = BootClock;
        let until = clock.now().after(Duration::from_secs(2));
        let earlier = clock.sleep_until(clock.now().after(Duration::from_millis(5)));
        let later = tokio::spawn(clock.sleep_until(until));
        earlier.await;
        assert!(clock.now() < until, "the earlier sleep must not wait for the later one");
        later.await.unwrap();
        assert!(clock.now() >= until);
    }

    #[tokio::test]
    async fn t2_a_dropped_sleep_leaves_no_alarm() {
        let clock = BootClock;
        for _ in 0..100 {
            let mut sleep = clock.sleep_until(clock.now().after(Duration::from_secs(3600)));
            assert!(sleep.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        assert_eq!(alarm::pending_within(Duration::from_secs(3601), Duration::from_secs(3599)), 0);
    }

    #[test]
    fn any_instant_can_be_shown() {
        assert_eq!([1_709_251_199_999, u64::MAX].map(instant), ["2024-02-29T23:59:59Z", "9999-12-31T23:59:59Z"]);
    }
}
