//! Rate limits that are shared by all your processes.
//!
//! Use one to limit how often something happens, such as calls to an API per minute. To limit how many things run at
//! the same time, use a semaphore instead. Describe the limit with a [`Rate`], and call `ask` in one of these modules
//! before each request:
//!
//! | where | clock | what it survives |
//! |---|---|---|
//! | `rate::redis` (feature `redis`) | the server's wall clock | what the server keeps; a failover can let a burst through again |
//! | `rate::postgres` (feature `postgres`) | the server's wall clock | what the database keeps |
//! | [`rate::file`](mod@file), on Linux | the machine's clock since its start, which counts time asleep | `kill -9`; a restart of the machine begins anew |
//!
//! **Give each rate a key of its own.** If two rates share a key, the one with the shorter burst cancels the other's
//! limit, so `ask` fails once a process has done that repeatedly. Rates of different processes look like a rate that is
//! being changed, and only cause a warning.
//!
//! # How it works
//!
//! The algorithm is GCRA, the generic cell rate algorithm. For each key, the store keeps the time at which the next
//! request is due at the steady rate, and lets that time run ahead of the clock by up to the burst. So unlike with a
//! counter per minute, there is no window boundary at which the limit starts afresh. Only the store's clock is used, so
//! your hosts' clocks need not agree.
//!
//! If the store's wall clock jumps forward, one burst gets through early. If it jumps back, requests are denied for no
//! longer than a burst lasts, because a stored time that is further ahead cannot be right and is set back.
//!
//! # Cleanup
//!
//! Expired keys are removed automatically, so it is fine to have one for each client address. Redis expires them
//! itself. In PostgreSQL and in a directory, one in 64 requests for a new or expired key also examines a few hundred
//! others and removes the expired ones. Call `without_cleanup` to turn that off.

pub mod file;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg_attr(
    not(all(feature = "postgres", feature = "redis")),
    expect(unreachable_pub, reason = "`bindings` exports them")
)]
pub(crate) mod shared_keys;

use std::{
    fmt,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use fencepost_core::{
    error::{Error, ErrorKind, Operation},
    fork::PerProcess,
};

/// Whether a request that may have added a key also removes expired ones. A step examines at least twice as many keys
/// as such requests add between two steps.
fn is_cleanup_due() -> bool {
    fencepost_core::cleanup::chance() < 1.0 / 64.0
}

/// A rate limit, which consists of a steady rate and a burst that may be used at once.
///
/// The burst comes on top of the rate, so **one period can admit up to `count + burst` requests**. To stay within a
/// hard quota, choose the two so that their sum fits.
///
/// # Examples
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let directory = directory.path();
/// use fencepost::patterns::rate::{Decision, Rate, file::Rates};
/// use std::time::Duration;
///
/// // At most 100 in any 24 hours: 10 at once, and 90 more spread over the day.
/// let mails = Rate::new(90, Duration::from_secs(24 * 3600), 10)?;
///
/// let rates = Rates::open(directory)?;
/// assert_eq!(rates.ask("mails", mails, 10)?, Decision::Through { left: 0 });
/// assert!(matches!(rates.ask("mails", mails, 1)?, Decision::Denied { .. }));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// The interval between requests at the steady rate.
    pub(crate) interval: Duration,
    pub(crate) burst: u32,
}

/// Whether a rate limit allows a request.
///
/// `ask` returns `Ok` even for a denied request, so match on this or call [`into_result`](Decision::into_result).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the request may be denied: match on this, or call `into_result`"]
pub enum Decision {
    /// The request is allowed, and has been counted.
    Through {
        /// How many more requests would be allowed right now.
        left: u32,
    },
    /// The request is denied, and has not been counted.
    Denied {
        /// How long to wait until it is allowed, provided that no other request comes first. This is [`Duration::MAX`]
        /// if it asks for more than the burst, since waiting would never help.
        retry_in: Duration,
    },
}

/// The error that [`Decision::into_result`] returns for a denied request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RateLimited {
    /// How long to wait before you try again, as in [`Decision::Denied`].
    pub retry_in: Duration,
}

impl Decision {
    fn denied_for(micros: i64) -> Self {
        Self::Denied { retry_in: Duration::from_micros(u64::try_from(micros).unwrap_or_default()) }
    }

    /// Returns how many more requests would be allowed right now, and turns a denial into an error.
    ///
    /// # Errors
    /// Fails with [`RateLimited`] if the request was denied.
    pub fn into_result(self) -> Result<u32, RateLimited> {
        match self {
            Decision::Through { left } => Ok(left),
            Decision::Denied { retry_in } => Err(RateLimited { retry_in }),
        }
    }
}

impl fmt::Display for RateLimited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.retry_in {
            Duration::MAX => {
                f.write_str("the request is larger than the burst of its rate limit; ask for less at once")
            }
            retry_in => write!(f, "the rate limit denies the request; try again in {retry_in:.1?}"),
        }
    }
}

impl std::error::Error for RateLimited {}

impl Rate {
    /// Creates a limit that allows a steady `count` requests per `span`, and lets up to `burst` come at once.
    ///
    /// Any `span` can therefore admit up to `count + burst` requests. The interval between requests is rounded up to
    /// whole microseconds.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if `count` or `burst` is zero, if there is less than a microsecond
    /// between requests, or if a burst would take more than a year to refill.
    pub fn new(count: u32, span: Duration, burst: u32) -> Result<Self, Error> {
        const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);
        let interval = span.checked_div(count).unwrap_or_default();
        let lasts = interval.checked_mul(burst).unwrap_or(Duration::MAX);
        if interval < Duration::from_micros(1) || burst == 0 || lasts > YEAR {
            let message = format!("the rate of {count} in {span:?} with a burst of {burst} is not valid");
            return Err(Error::new(ErrorKind::InvalidInput, Operation::Parse, message).not_applied().advise(
                "use at least 1 for each, at least a microsecond between two, and a burst that lasts at most a year",
            ));
        }
        Ok(Self { interval, burst })
    }

    /// Rounded up, so that the limit never allows more than the rate.
    pub(crate) fn interval_micros(self) -> i64 {
        self.interval.as_nanos().div_ceil(1000) as i64 // at most a year
    }

    /// How far the stored time may be ahead of the clock: the length of a whole burst.
    pub(crate) fn burst_micros(self) -> i64 {
        self.interval_micros() * i64::from(self.burst)
    }

    /// The decision for an allowed request, after which this much of the burst is unused.
    pub(crate) fn allow(self, unused_micros: i64) -> Decision {
        Decision::Through { left: u32::try_from(unused_micros / self.interval_micros()).unwrap_or_default() }
    }

    /// Translates a store's reply. `micros` is the unused part of the burst for an allowed request, and the wait for a
    /// denied one.
    pub(crate) fn decide(self, through: bool, micros: i64) -> Decision {
        if through { self.allow(micros) } else { Decision::denied_for(micros) }
    }

    /// Reports that this rate has set back a stored time which lay beyond its burst.
    pub(crate) fn warn_of_clamping(self) {
        if let Some(warning) = self.clamping_warning() {
            tracing::warn!("{warning}");
        }
    }

    /// The text of that warning, once for each rate. It omits the key, which can be a client's token.
    pub(crate) fn clamping_warning(self) -> Option<String> {
        /// Limits the log and the memory of a program that computes its rates.
        const MAX_WARNINGS: usize = 64;
        static WARNED: PerProcess<Mutex<Vec<Rate>>> = PerProcess::new(Mutex::default);

        let mut warned = WARNED.get().lock().unwrap_or_else(PoisonError::into_inner);
        if warned.len() == MAX_WARNINGS || warned.contains(&self) {
            return None;
        }
        warned.push(self);

        let Self { interval, burst } = self;
        Some(format!(
            "the rate of one in {interval:?} with a burst of {burst} shares its key with another rate, and cancels that \
             limit; give each rate a key of its own, such as rate:mails:second and rate:mails:day. \
             Ignore this if you have just changed the rate, or set the store's clock back"
        ))
    }

    /// Denies a count above the burst, which no wait would allow.
    pub(crate) fn deny_above_burst(self, count: u32) -> Option<Decision> {
        (count > self.burst).then_some(Decision::Denied { retry_in: Duration::MAX })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senseless_rates_are_refused() {
        let second = Duration::from_secs(1);
        for (count, span, burst) in
            [(0, second, 1), (1, Duration::ZERO, 1), (1, second, 0), (2_000_000, second, 1), (1, Duration::MAX, 1)]
        {
            assert_eq!(Rate::new(count, span, burst).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
        assert_eq!(Rate::new(10, second, 3).unwrap().interval, Duration::from_millis(100));
    }

    #[test]
    fn a_fast_rate_lets_no_more_through_than_it_says() {
        assert_eq!(Rate::new(600_000, Duration::from_secs(1), 1).unwrap().interval_micros(), 2);
    }
}
