//! Estimates the server's clock from its replies.
//!
//! # Design
//!
//! **The header `Date` of each reply puts the time between two bounds,** since the server wrote it after the request
//! was sent and before the reply came. It leaves out the fraction of the second, and some servers send a date again for
//! a second. The client keeps the bounds on its own clock, and each reply makes them narrower. It judges by the lower
//! bound whether a lease has ended, and counts a new lease from the upper one ([`Now`]). So an error makes leases last
//! longer, by up to three seconds, and never shorter (T1). Replies that contradict the bounds show that a clock was set
//! or stood still; then only the last reply counts. A jump of less than two seconds can take several replies to show.
//! Until then, new leases are too short by up to as much (T2).
//!
//! Rejected: a waiter that watches the record unchanged for a whole TTL on its own clock. It needs no clock of a
//! server, but a newcomer waits for up to twice as long, and nobody can list who holds a lock. Also rejected:
//! `expireIn`, after which the server deletes a value within a minute or so.
//!
//! **Of several servers, the slowest clock counts.** Any reply may come from the fastest, so the stated skew lowers the
//! lower bound.

use std::time::Duration;

use crate::{
    clock::{Clock, Moment, wall_unix_ms},
    mutex::Mutex,
    record::Now,
};

const SECOND: i64 = 1_000_000;
/// How far the header `Date` can be behind the server's clock: a second because it has no fraction, and another because
/// servers and proxies reuse it.
const OLD: i64 = 2 * SECOND;
/// A waiter asks for the time until it knows it this well, apart from the uncertainty of the round trip.
const PRECISE: i64 = SECOND + 50_000;
/// Two clocks drift apart by less than one part in so many.
const DRIFT: u128 = 1000;

/// A client's estimate of the time of its servers.
#[derive(Debug, Default)]
pub struct ServerClock {
    /// How far the servers' clocks can differ, in microseconds.
    skew: i64,
    replies: Mutex<Option<Bounds>>,
    origin: Mutex<Option<Bounds>>,
}

/// How many microseconds the server's clock is ahead of the client's: at least and at most.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    least: i64,
    most: i64,
    /// When the last reply arrived.
    at: Moment,
    /// How long that reply took.
    round_trip: i64,
}

impl ServerClock {
    /// For servers whose clocks differ by at most `skew`. Leases last longer by as much, or by twice that at worst.
    pub fn new(skew: Duration) -> Self {
        Self { skew: in_micros(skew), ..Self::default() }
    }

    /// Learns from the header `Date` of a reply, in seconds since 1970.
    pub fn observe_date(&self, sent: Moment, unix_seconds: u64, received: Moment) {
        let exact = Bounds::new(sent, Duration::from_secs(unix_seconds), received);
        self.narrow(Bounds { most: exact.most + OLD, ..exact });
    }

    /// Learns from a reply with the exact time since 1970.
    pub fn observe_exact(&self, sent: Moment, time: Duration, received: Moment) {
        self.narrow(Bounds::new(sent, time, received));
    }

    /// Learns the exact time of the server behind a proxy, which may write `Date` by its own clock. The bounds then
    /// cover both clocks, since other clients may know only one. `None` if there is no proxy.
    pub fn observe_origin(&self, sent: Moment, time: Option<Duration>, received: Moment) {
        *self.origin.lock() = time.map(|time| Bounds::new(sent, time, received));
    }

    /// By how much the replies and the [origin](Self::observe_origin) differ at least.
    pub fn proxy_skew(&self) -> Option<Duration> {
        let origin = (*self.origin.lock())?;
        let replies = (*self.replies.lock())?;
        (replies.least - origin.most).max(origin.least - replies.most).try_into().ok().map(Duration::from_micros)
    }

    /// The server's time; `None` before the first reply.
    pub fn now(&self, clock: &dyn Clock) -> Option<Now> {
        self.since(clock.now(), clock)
    }

    /// How far two clients can disagree about the time if they know it from `Date`, apart from a round trip.
    pub fn spread(&self) -> Duration {
        2 * Duration::from_micros((OLD + self.skew).unsigned_abs())
    }

    pub(super) fn skew(&self) -> Duration {
        Duration::from_micros(self.skew.unsigned_abs())
    }

    /// Whether a reply has come after `moment`.
    pub fn has_reply_since(&self, moment: Moment) -> bool {
        self.replies.lock().is_some_and(|bounds| bounds.at > moment)
    }

    /// The server's time at some point between `moment` and now.
    pub(super) fn since(&self, moment: Moment, clock: &dyn Clock) -> Option<Now> {
        Some(self.at(moment, wall_unix_ms(clock).saturating_mul(1000))?.or_later_by(clock.now().since(moment)))
    }

    /// When to send a request whose date narrows the bounds most, or `None` if the time is known well enough.
    ///
    /// This is a binary search. If we ask when the middle of the bounds reaches a whole second, the date shows on which
    /// side of the middle the server's clock is.
    pub(super) fn probe_at(&self, now: Moment) -> Option<Moment> {
        let Bounds { least, most, round_trip, .. } = (*self.replies.lock())?;
        // No reply can remove the allowances for skew and for a reused date, so the search leaves them out.
        let least = least + self.skew;
        let middle = i64::midpoint(least, most - (OLD - SECOND));
        let until_whole_second = SECOND - (micros(now) + middle).rem_euclid(SECOND);
        let is_vague = most - least > PRECISE + 2 * round_trip;
        is_vague.then(|| now.after(Duration::from_micros(until_whole_second as u64)))
    }

    /// `guess` is the time on the wall clock.
    fn at(&self, moment: Moment, guess: u64) -> Option<Now> {
        let replies = (*self.replies.lock())?;
        let origin = self.origin.lock().unwrap_or(replies);
        let at = |ahead: i64| u64::try_from(micros(moment) + ahead).unwrap_or_default();
        Some(Now::between(at(replies.least.min(origin.least)), at(replies.most.max(origin.most)), guess))
    }

    fn narrow(&self, reply: Bounds) {
        let new = Bounds { least: reply.least - self.skew, ..reply };
        let mut known = self.replies.lock();
        let both = known.map(|old| {
            let drift = (new.at.since(old.at).as_micros() / DRIFT) as i64;
            Bounds { least: new.least.max(old.least - drift), most: new.most.min(old.most + drift), ..new }
        });
        *known = Some(both.filter(|both| both.least <= both.most).unwrap_or(new));
    }
}

impl Bounds {
    fn new(sent: Moment, time: Duration, received: Moment) -> Self {
        let least = in_micros(time) - micros(received);
        let most = in_micros(time) - micros(sent);
        Self { least, most, at: received, round_trip: most - least }
    }
}

/// Limited so that no sum overflows.
fn in_micros(span: Duration) -> i64 {
    span.as_micros().min(1 << 60) as i64
}

fn micros(moment: Moment) -> i64 {
    (moment.as_nanos() / 1000) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server's clock is ahead of the client's by this.
    const AHEAD: u64 = 1_800_000_000_700_000;

    fn moment(us: u64) -> Moment {
        Moment::from_nanos(us * 1000)
    }

    /// A reply to a request sent at `us`, that took a millisecond each way.
    fn reply(clock: &ServerClock, us: u64, ahead: u64) {
        clock.observe_date(moment(us), (us + 1000 + ahead) / 1_000_000, moment(us + 2000));
    }

    fn width(clock: &ServerClock) -> i64 {
        clock.replies.lock().map_or(i64::MAX, |bounds| bounds.most - bounds.least)
    }

    fn is_right(clock: &ServerClock, us: u64, ahead: u64) -> bool {
        let now = clock.at(moment(us), 0).unwrap();
        now.ms() <= (us + ahead) / 1000 && now.after(Duration::ZERO) >= (us + ahead) / 1000
    }

    #[test]
    fn t2_the_time_lies_between_the_bounds_which_become_narrower() {
        let clock = ServerClock::default();
        let mut us = 5_000_000;
        reply(&clock, us, AHEAD);
        assert!(width(&clock) > SECOND && is_right(&clock, us, AHEAD));
        for _ in 0..6 {
            let Some(next) = clock.probe_at(moment(us)) else { break };
            us = next.as_nanos() / 1000;
            reply(&clock, us, AHEAD);
            assert!(is_right(&clock, us, AHEAD));
        }
        assert!(width(&clock) <= PRECISE, "{clock:?}");
        assert!(is_right(&clock, us + 600_000_000, AHEAD - 100), "after ten minutes without a reply");
    }

    #[test]
    fn t2_the_bounds_cover_the_slowest_of_several_servers() {
        let clock = ServerClock::new(Duration::from_secs(5));
        for (lead, second) in [5, 5, 0, 3, 5, 0].into_iter().zip(1..) {
            reply(&clock, second * 1_100_000, AHEAD + lead * 1_000_000);
            assert!(is_right(&clock, second * 1_100_000, AHEAD), "{clock:?}");
        }
    }

    #[test]
    fn w1_a_distant_client_stops_asking_for_the_time() {
        for round_trip in [20_000, 50_000, 100_000, 300_000] {
            let clock = ServerClock::default();
            let mut us = 5_000_000;
            let is_content = (0..10).any(|_| {
                clock.observe_date(moment(us), (us + round_trip / 2 + AHEAD) / 1_000_000, moment(us + round_trip));
                clock.probe_at(moment(us + round_trip)).map(|next| us = next.as_nanos() / 1000).is_none()
            });
            assert!(is_content, "{clock:?}");
        }
    }

    #[test]
    fn t2_after_a_clock_was_set_only_the_last_answer_counts() {
        for ahead in [AHEAD - 3_600_000_000, AHEAD + 3_600_000_000] {
            let clock = ServerClock::default();
            reply(&clock, 5_000_000, AHEAD);
            reply(&clock, 6_000_000, ahead);
            assert!(is_right(&clock, 6_002_000, ahead));
        }
    }
}
