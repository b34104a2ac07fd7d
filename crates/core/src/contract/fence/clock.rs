//! Fences from a server's clock, for stores whose counters can be lost.
//!
//! A counter can be lost with a failover, or set back by a restored backup. Then the store issues the same fences
//! again. The time goes on meanwhile, so a fence that contains the time is above all earlier ones.
//!
//! A fence has two parts: `tick << 17 | tag`.
//!
//! - The **tick** is the server's time in units of [`TICK_US`] microseconds, or one more than the last tick of the lock
//!   if the clock is behind that. It puts the grants of a lock in their order.
//! - The **[`Tag`]** comes from the claim's owner token. It tells two grants apart if two servers that are cut off from
//!   each other issue the same tick.
//!
//! Two properties count. If two grants had the *same* fence, the resource could not reject one of them: that would be
//! unsafe. If a later grant has a *lower* fence, the resource rejects its holder: work waits, and no data is harmed.
//!
//! # Design
//!
//! **A tick of 64 µs leaves 17 bits for the tag.** One lock is granted about 10,000 times a second at most, so the
//! ticks do not run ahead of the clock. At worst, two servers have the same last tick and clocks behind it, so both
//! issue the tick after it. Then the tags differ with a probability of 130,047 in 130,048. Rejected: a tick of 1 µs,
//! which leaves 11 bits and makes that 2,047 in 2,048; a number for each server, which somebody would have to assign.
//!
//! **A tag stops 1,024 short of the next tick.** Some programs keep numbers as doubles, which have 53 bits (JavaScript,
//! `jq`, Lua). A fence that is rounded to a double still has its place between the ticks before and after.

use super::Fence;
use crate::{clock::instant, owner::Owner};

/// The length of a tick, in microseconds.
pub const TICK_US: u64 = 64;

/// The lowest bits of a fence, which have the tag.
pub const TAG_BITS: u32 = 17;

/// How many tags there are.
pub const TAGS: u64 = (1 << TAG_BITS) - (1 << 10);

/// 2020-01-01. No counter of a store has come as far as a fence of that time.
const FIRST_YEAR_US: u64 = 1_577_836_800_000_000;

/// The number that a claim adds to a tick, so that no other claim has the same fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag(u64);

impl Tag {
    /// The tag of the claim with this owner token. Each claim has a random one, so its tag is random too.
    pub fn of(owner: &Owner) -> Self {
        let [.., a, b, c, d, e, f, g, h] = *owner.as_bytes();
        Self(u64::from_be_bytes([a, b, c, d, e, f, g, h]) % TAGS)
    }

    /// The number: less than 2^17.
    pub fn get(self) -> u64 {
        self.0
    }
}

/// The tick at `unix_us`, microseconds since 1970.
pub fn tick_at(unix_us: u64) -> u64 {
    unix_us / TICK_US
}

/// The tick in a fence. For a fence from a counter this is a low number, and the next tick is still above that fence.
pub fn tick_of(fence: Fence) -> u64 {
    fence.get() >> TAG_BITS
}

/// The fence that is issued after `last` when the server's clock shows `unix_us`, microseconds since 1970. `last` can
/// also come from a counter. `None` if that needs more than 63 bits: the clock shows a year after 2112.
pub fn next(last: Option<Fence>, unix_us: u64, tag: Tag) -> Option<Fence> {
    let after_last = last.map_or(0, |last| tick_of(last) + 1);
    from_parts(after_last.max(tick_at(unix_us)), tag.0)
}

/// The fence of a lock by majority. `servers` are those that granted it: the last fence that each knows, and its time
/// in microseconds since 1970. The median of the times counts, so one wrong clock among three or more changes little.
/// Of two times, the earlier one counts: a fence that lies too far ahead would stop later holders for longer.
pub fn next_by_majority(servers: &[(Option<Fence>, u64)], tag: Tag) -> Option<Fence> {
    let last = servers.iter().filter_map(|(last, _)| *last).max();
    let mut times: Vec<u64> = servers.iter().map(|(_, unix_us)| *unix_us).collect();
    times.sort_unstable();
    let lower_median = times[times.len().checked_sub(1)? / 2];
    next(last, lower_median, tag)
}

/// The fence with this tick and this tag, which a store kept apart. `None` if one of them has too many bits.
pub fn from_parts(tick: u64, tag: u64) -> Option<Fence> {
    let fits = tick <= Fence::MAX >> TAG_BITS && tag < 1 << TAG_BITS;
    fits.then(|| Fence::new(tick << TAG_BITS | tag))?
}

/// The tag in a fence.
pub fn tag_of(fence: Fence) -> u64 {
    fence.get() & ((1 << TAG_BITS) - 1)
}

/// When a fence was issued, by the clock of the server that issued it, in microseconds since 1970. `None` if the fence
/// comes from a counter.
pub fn issued_at(fence: Fence) -> Option<u64> {
    Some(tick_of(fence) * TICK_US).filter(|unix_us| *unix_us >= FIRST_YEAR_US)
}

/// The end of the message for a holder that the resource rejects because it has `seen` a higher fence. A fence from a
/// clock can be higher because a clock is wrong, so the message names the clocks. Empty for a fence from a counter.
pub fn doubt(seen: Fence) -> String {
    issued_at(seen).map_or_else(String::new, |unix_us| {
        let at = instant(unix_us / 1000);
        format!(
            ", or the clock of the server that issued this client's fence is behind: the server that issued the newer one \
             had the time {at}"
        )
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::owner::OWNER_BYTES;

    const NOW_US: u64 = 1_800_000_000_000_000;
    /// The last moment that a fence can show.
    const LAST_US: u64 = (1 << 52) - 1;

    fn tag(byte: u8) -> Tag {
        Tag::of(&Owner::from_bytes([byte; OWNER_BYTES]))
    }

    #[test]
    fn f1_the_clock_heals_a_lost_counter() {
        let first = next(None, NOW_US, tag(1)).unwrap();
        let later = next(None, NOW_US + TICK_US, tag(2)).unwrap();
        assert!(later > first, "without any memory of the first");
        let after_counter = next(Fence::new(41), NOW_US, tag(1)).unwrap();
        assert_eq!(after_counter, first, "a lock that had fences from a counter goes on");
        assert_eq!((issued_at(first), issued_at(Fence(41))), (Some(NOW_US), None));
    }

    #[test]
    fn f1_a_clock_that_went_back_sets_no_fence_back() {
        let last = next(None, NOW_US, tag(200)).unwrap();
        let next = next(Some(last), NOW_US - 3_600_000_000, tag(1)).unwrap();
        assert_eq!(tick_of(next), tick_of(last) + 1);
    }

    #[test]
    fn f1_a_majority_goes_by_its_highest_fence_and_its_median_clock() {
        let wrong = NOW_US + 3_600_000_000;
        let by = |servers: &[_]| next_by_majority(servers, tag(1));
        assert_eq!(by(&[(None, wrong), (None, NOW_US), (None, 0)]), next(None, NOW_US, tag(1)));
        assert_eq!(by(&[(None, wrong), (None, NOW_US)]), next(None, NOW_US, tag(1)));
        let early = next(None, NOW_US, tag(200));
        let last = next(None, wrong, tag(200));
        assert_eq!(by(&[(early, NOW_US), (last, NOW_US), (None, NOW_US)]), next(last, NOW_US, tag(1)));
        assert_eq!(by(&[]), None);
    }

    #[test]
    fn f1_a_fence_has_its_tick_and_its_owners_tag() {
        let fence = next(None, NOW_US, tag(1)).unwrap();
        assert_eq!((tick_of(fence), tag_of(fence)), (NOW_US / 64, 0x0101_0101_0101_0101 % 130_048));
        assert_eq!(tag(1).get(), tag_of(fence));
        assert_eq!(from_parts(1, (1 << TAG_BITS) - 1).map(tag_of), Some((1 << TAG_BITS) - 1));
        assert_eq!([from_parts(1, 1 << TAG_BITS), from_parts(1 << 47, 1)], [None, None]);
    }

    #[test]
    fn a_rejected_holder_hears_of_the_clocks() {
        let message = doubt(next(None, NOW_US, tag(1)).unwrap());
        assert!(message.contains("clock") && message.ends_with("2027-01-15T08:00:00Z"), "{message}");
        assert_eq!(doubt(Fence(41)), "");
    }

    #[test]
    fn a_year_that_does_not_fit_gives_no_fence() {
        assert!(next(None, LAST_US, Tag(TAGS - 1)).is_some());
        assert_eq!(next(None, LAST_US + 1, tag(1)), None);
        assert_eq!(next(Fence::new(Fence::MAX), 0, tag(1)), None, "and does not start again");
    }

    proptest! {
        #[test]
        fn f1_the_next_fence_is_above_the_last(
            last in 1..Fence::MAX / 2, now in 0..LAST_US, owner in any::<[u8; OWNER_BYTES]>()
        ) {
            let last = Fence::new(last).unwrap();
            prop_assert!(next(Some(last), now, Tag::of(&Owner::from_bytes(owner))).unwrap() > last);
        }

        /// In JavaScript, a fence is a double.
        #[test]
        fn f1_rounded_fences_of_different_ticks_keep_their_order(
            tick in 1..tick_at(LAST_US), tag in 0..TAGS, other in 0..TAGS
        ) {
            let exact = [from_parts(tick, tag), from_parts(tick + 1, other)].map(|fence| fence.unwrap().get());
            let [first, second] = exact.map(|fence| fence as f64);
            prop_assert!(first < second);
            prop_assert!((first as u64) < exact[1] && exact[0] < second as u64, "also beside an exact one");
        }
    }

    /// The closest that two ticks come to each other.
    #[test]
    fn f1_neighbours_are_not_rounded_to_one_number() {
        for tick in [tick_at(NOW_US), tick_at(1 << 51) - 1, tick_at(1 << 51), tick_at(LAST_US) - 1] {
            for tick in [tick, tick + 1] {
                let last = from_parts(tick, TAGS - 1).unwrap().get();
                assert!((last as f64) < ((tick + 1) << TAG_BITS) as f64, "{tick}");
            }
        }
    }
}
