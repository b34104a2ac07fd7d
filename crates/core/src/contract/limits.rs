//! The TTL of a lease, and the time that a caller is willing to wait (T3).

use std::time::Duration;

use crate::error::{Error, ErrorKind, Operation};

/// The maximum number of permits in one request. There is a limit because the store tracks each permit's slot.
pub const MAX_PERMITS: u32 = 1_000;

/// A validated time to live (TTL), which is how long a lease lasts unless it is renewed.
///
/// The TTL determines how long a dead holder blocks its lock, whereas [`Wait`] determines how long you wait to get it.
/// It is a whole number of milliseconds between [`Ttl::MIN`] and [`Ttl::MAX`], and stores whose leases do not expire
/// ignore it. Requests take a plain `Duration`, so you only need this type to call a store directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ttl(Duration);

impl Ttl {
    /// The shortest TTL, 10 ms. The allowance for clock drift and one round trip would use up anything shorter.
    pub const MIN: Duration = Duration::from_millis(10);
    /// The longest TTL, 365 days.
    pub const MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
    /// The default TTL, 30 s. The client renews such a lease every 10 s.
    pub const DEFAULT: Ttl = Ttl(Duration::from_secs(30));

    /// Validates `ttl`, and rounds it up to whole milliseconds.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if it is below [`Ttl::MIN`] or above [`Ttl::MAX`].
    pub fn new(ttl: Duration) -> Result<Self, Error> {
        Self::called("TTL", ttl)
    }

    /// Like [`new`](Ttl::new), but the error message calls the value `what`, such as "period".
    ///
    /// # Errors
    /// The same as for [`new`](Ttl::new).
    pub fn called(what: &str, ttl: Duration) -> Result<Self, Error> {
        if !(Self::MIN..=Self::MAX).contains(&ttl) {
            let message = format!("the {what} is {ttl:?}, but must be between 10 ms and 365 days");
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied());
        }
        let millis = ttl.as_nanos().div_ceil(1_000_000);
        // At most 365 days in milliseconds, which fits.
        Ok(Self(Duration::from_millis(millis as u64)))
    }

    /// Returns the TTL as a duration.
    pub fn get(self) -> Duration {
        self.0
    }

    /// Returns the TTL in milliseconds.
    pub fn millis(self) -> u64 {
        self.0.as_millis() as u64
    }
}

impl Default for Ttl {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// How long a call may wait in total, for example for a busy lock.
///
/// Most methods accept `impl Into<Wait>`, so you can pass a [`Duration`] instead:
///
/// ```
/// # use fencepost_core::limits::Wait;
/// # use std::time::Duration;
/// assert_eq!(Wait::from(Duration::from_secs(5)), Wait::AtMost(Duration::from_secs(5)));
/// assert_eq!(Wait::from(Duration::ZERO), Wait::Once);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wait {
    /// Ask the store once, and give up if the lock is busy.
    Once,
    /// Wait for at most this long.
    AtMost(Duration),
    /// Wait for as long as the lock is busy. The call still fails if the store stays unreachable.
    #[default]
    Forever,
}

impl Wait {
    /// Returns what is left of this timeout after the time `passed`.
    pub fn left_after(self, passed: Duration) -> Self {
        match self {
            Wait::AtMost(limit) => Wait::from(limit.saturating_sub(passed)),
            Wait::Once | Wait::Forever => self,
        }
    }
}

impl From<Duration> for Wait {
    /// Anything below a millisecond becomes [`Wait::Once`], since it is not worth joining a queue for so short a time.
    fn from(limit: Duration) -> Self {
        if limit < Duration::from_millis(1) { Wait::Once } else { Wait::AtMost(limit) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn t3_a_ttl_is_never_zero_and_never_truncated() {
        for bad in [Duration::ZERO, Duration::from_millis(1), Ttl::MAX + Duration::from_nanos(1)] {
            assert_eq!(Ttl::new(bad).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
        assert_eq!(Ttl::new(Duration::from_micros(10_001)).unwrap().millis(), 11);
        assert_eq!(Ttl::new(Ttl::MAX).unwrap().get(), Ttl::MAX);
    }

    #[test]
    fn t3_zero_waiting_time_tries_once() {
        assert_eq!(Wait::from(Duration::ZERO), Wait::Once);
        assert_eq!(Wait::from(Duration::from_nanos(1)), Wait::Once);
        assert_eq!(Wait::from(Duration::from_millis(1)), Wait::AtMost(Duration::from_millis(1)));
    }
}
