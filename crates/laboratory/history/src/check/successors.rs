//! Finds a later grant that excludes a hold and still lasts, without scanning all holds of the lock.

use std::collections::HashMap;

use super::excluding::{self, MANNERS};
use crate::holds::Manner;

/// The holds of one lock. A hold that ends no later than a newer one of its class is never the answer and is dropped.
/// So in each list, the times of the grants rise and the ends fall.
#[derive(Default)]
pub(super) struct Successors(HashMap<Class, Vec<Successor>>);

#[derive(Clone, Copy)]
pub(super) struct Successor {
    pub(super) index: usize,
    pub(super) granted: u64,
    pub(super) until: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Class {
    Alone,
    Shared,
    Permits,
    Slot(u32),
}

impl Successors {
    /// Adds the newest hold.
    pub(super) fn add(&mut self, manner: Manner<'_>, newest: Successor) {
        for class in slots(manner).chain([class(manner)]) {
            let list = self.0.entry(class).or_default();
            list.truncate(list.partition_point(|older| older.until > newest.until));
            list.push(newest);
        }
    }

    /// Of the holds that were granted after this time and exclude this manner, the one that lasts longest.
    pub(super) fn longest(&self, after: u64, manner: Manner<'_>) -> Option<&Successor> {
        let classes = MANNERS.into_iter().filter(|other| manner.excludes(*other)).map(class).chain(slots(manner));
        let lists = classes.filter_map(|class| self.0.get(&class));
        lists
            .filter_map(|list| list.get(list.partition_point(|hold| hold.granted <= after)))
            .max_by_key(|hold| hold.until)
    }
}

fn class(manner: Manner<'_>) -> Class {
    match manner {
        Manner::Alone => Class::Alone,
        Manner::Shared => Class::Shared,
        Manner::Permits(_) => Class::Permits,
    }
}

fn slots(manner: Manner<'_>) -> impl Iterator<Item = Class> {
    excluding::slots(manner).iter().copied().map(Class::Slot)
}
