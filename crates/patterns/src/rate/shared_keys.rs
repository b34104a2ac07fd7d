//! Notices that a process uses two rates on one key, where the one with the shorter burst cancels the other's limit.
//!
//! A store *clamps* a key whose time lies beyond the caller's burst. That alone proves nothing, because it also happens
//! after a change of the rate, during a rollout, and after a step of the clock. So a clamp only starts a watch on the
//! key. If the process then keeps going back to a much longer rate, and that gets clamped each time, we refuse both.
//!
//! # Design
//!
//! **The evidence stays in the process.** Older clients refuse a stored value that also names its rate. Rejected: a key
//! for each rate, with which old and new hosts would count apart, and each change of a rate would grant a new burst.

use std::{
    collections::HashMap,
    fmt,
    hash::{BuildHasher, Hash, RandomState},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use fencepost_core::{
    clock::{BootClock, Clock, Moment},
    fork::PerProcess,
};

use super::Rate;

/// Two rates that are used within this time count as used together. One that lasts longer alone has replaced the other.
const TOGETHER: Duration = Duration::from_secs(1);
/// How often the longer rate must have been cancelled. Once is not enough, since a slow request can still use the old
/// rate just after a change.
const CANCELLATIONS: u32 = 2;
/// Limits the memory when a change of the rate clamps the keys of all users.
const MAX_WATCHED: usize = 4096;

static WATCHED: PerProcess<Mutex<Watched>> = PerProcess::new(Mutex::default);

/// The error for a key that two rates share. It omits the key, which can be a client's token.
#[derive(Clone, Copy, Debug)]
pub struct SharedKey {
    short: Rate,
    long: Rate,
}

/// Fails if `rate` must not be counted, because another rate keeps cancelling it. `key` should include the store.
pub fn before_request(key: impl Hash, rate: Rate) -> Result<(), SharedKey> {
    let mut watched = WATCHED.get().lock().unwrap_or_else(PoisonError::into_inner);
    let id = watched.hasher.hash_one(key);
    watched.keys.get_mut(&id).map_or(Ok(()), |watch| watch.request(rate, BootClock.now()))
}

/// Notes that the store has clamped `key` for `rate`. Fails if that has cancelled another rate of this process again.
pub fn after_clamping(key: impl Hash, rate: Rate) -> Result<(), SharedKey> {
    let mut watched = WATCHED.get().lock().unwrap_or_else(PoisonError::into_inner);
    let id = watched.hasher.hash_one(key);
    if watched.keys.len() >= MAX_WATCHED && !watched.keys.contains_key(&id) {
        watched.keys.clear();
    }
    let now = BootClock.now();
    watched.keys.entry(id).or_insert_with(|| Watch::new(rate, now)).clamp(rate, now)
}

#[derive(Default)]
struct Watched {
    hasher: RandomState,
    keys: HashMap<u64, Watch>,
}

/// What the process has done with a key since `short` first clamped it.
struct Watch {
    short: Rate,
    short_used_at: Moment,
    /// The longer rate that was used since the latest clamp.
    long: Option<Rate>,
    /// When that was first used without `short` just before it.
    long_alone_since: Option<Moment>,
    cancellations: u32,
}

impl Watch {
    fn new(short: Rate, now: Moment) -> Self {
        Self { short, short_used_at: now, long: None, long_alone_since: None, cancellations: 0 }
    }

    fn request(&mut self, rate: Rate, now: Moment) -> Result<(), SharedKey> {
        if rate == self.short {
            self.short_used_at = now;
        }
        // A rate that adapts to the load goes up and down all the time, but by small steps.
        if rate.burst_micros() <= 2 * self.short.burst_micros() {
            return Ok(());
        }

        let follows_short = now.since(self.short_used_at) < TOGETHER;
        if follows_short {
            self.refuse_if_proven(rate)?;
        } else {
            self.long_alone_since.get_or_insert(now);
        }
        self.long = Some(rate);
        Ok(())
    }

    fn clamp(&mut self, rate: Rate, now: Moment) -> Result<(), SharedKey> {
        let long_was_in_force = self.long_alone_since.take().is_some_and(|since| now.since(since) >= TOGETHER);
        if rate != self.short || long_was_in_force {
            *self = Self::new(rate, now);
        }
        // Otherwise another process has used the longer rate, as happens during a rollout.
        let Some(long) = self.long.take() else { return Ok(()) };
        self.cancellations = self.cancellations.saturating_add(1);
        self.refuse_if_proven(long)
    }

    fn refuse_if_proven(&self, long: Rate) -> Result<(), SharedKey> {
        if self.cancellations < CANCELLATIONS { Ok(()) } else { Err(SharedKey { short: self.short, long }) }
    }
}

impl fmt::Display for SharedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { short, long } = self;
        write!(
            f,
            "this process uses two rates on one key, and that of one in {:?} cancels that of one in {:?}, so the request \
             was not counted; give each rate a key of its own, such as rate:mails:second and rate:mails:day",
            short.interval, long.interval
        )
    }
}

impl std::error::Error for SharedKey {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether one of the steps is refused. `s` uses a short rate, `S` also clamps, `l` uses a long rate, `m` one
    /// that is only a little longer, and a space is a pause of a minute.
    fn is_refused(steps: &str) -> bool {
        let [short, medium, long] = [1, 2, 3600].map(|seconds| Rate::new(1, Duration::from_secs(seconds), 1).unwrap());
        let mut now = BootClock.now();
        let mut watch = Watch::new(short, now);
        steps.chars().any(|step| {
            now = now.after(Duration::from_millis(if step == ' ' { 60_000 } else { 1 }));
            let outcome = match step {
                's' => watch.request(short, now),
                'S' => watch.request(short, now).and_then(|()| watch.clamp(short, now)),
                'm' => watch.request(medium, now),
                'l' => watch.request(long, now),
                _ => Ok(()),
            };
            outcome.is_err()
        })
    }

    #[test]
    fn two_rates_are_refused_in_either_order_however_rare_the_requests() {
        for steps in ["SlSlS", "S sl S sl S", "S lS lS"] {
            assert!(is_refused(steps), "{steps:?}");
        }
    }

    #[test]
    fn a_changed_rate_goes_on() {
        let rollout = "SsSsSsS";
        let slow_request = "SlSsss";
        let changed_back = "Sslll lll";
        let day_and_night = "Ss sl l lSs sl l lSs sl l lS";
        let adaptive = "SmSmSmSm";
        for steps in [rollout, slow_request, changed_back, day_and_night, adaptive] {
            assert!(!is_refused(steps), "{steps:?}");
        }
    }
}
