//! Finds the highest-ranked holds that exclude a given hold, without scanning all holds.
//!
//! Whether two holds exclude each other depends only on their manners and slots, so it is enough to remember the best
//! hold of each. The caller chooses the rank: a hold's end to find the longest, or its index to find the newest.

use std::collections::HashMap;

use crate::holds::Manner;

/// One value for each manner of holding. Permits are looked up by their slot numbers instead.
pub(super) const MANNERS: [Manner<'static>; 3] = [Manner::Alone, Manner::Shared, Manner::Permits(&[])];

/// The highest-ranked hold of each manner and of each slot: its rank, and its index among all holds.
#[derive(Default)]
pub(super) struct Foremost {
    of_manners: [Option<(u64, usize)>; 3],
    of_slots: HashMap<u32, (u64, usize)>,
}

impl Foremost {
    /// The highest-ranked holds that exclude a hold of this manner.
    pub(super) fn excluding<'a>(&'a self, manner: Manner<'a>) -> impl Iterator<Item = (u64, usize)> + 'a {
        let by_manner = MANNERS.iter().zip(self.of_manners).filter(move |(other, _)| manner.excludes(**other));
        let by_slot = slots(manner).iter().filter_map(|slot| self.of_slots.get(slot).copied());
        by_manner.filter_map(|(_, foremost)| foremost).chain(by_slot)
    }

    /// Adds a hold.
    pub(super) fn add(&mut self, rank: u64, index: usize, manner: Manner<'_>) {
        let foremost = match manner {
            Manner::Alone => &mut self.of_manners[0],
            Manner::Shared => &mut self.of_manners[1],
            Manner::Permits(_) => &mut self.of_manners[2],
        };
        if foremost.is_none_or(|(old, _)| rank > old) {
            *foremost = Some((rank, index));
        }
        for slot in slots(manner) {
            let old = self.of_slots.entry(*slot).or_insert((rank, index));
            if rank > old.0 {
                *old = (rank, index);
            }
        }
    }
}

pub(super) fn slots(manner: Manner<'_>) -> &[u32] {
    match manner {
        Manner::Permits(slots) => slots,
        Manner::Alone | Manner::Shared => &[],
    }
}
