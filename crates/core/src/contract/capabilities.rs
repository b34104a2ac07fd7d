//! Start with [`Capabilities`], which you get from `Locks::capabilities`.

use std::time::Duration;

use serde::Serialize;

/// Whether a store's locks are safe enough to protect data, or only to avoid duplicate work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    /// The store can lose a lock that it has granted, and its fences, if it has any, prove nothing. Use it only where
    /// doing the work twice is harmless.
    Efficiency,
    /// Each grant has a fence, so you can protect data with these locks, provided that the resource checks the fences.
    ///
    /// This doesn't rule out two holders. A holder can be paused until its lease has ended, and some stores, such as
    /// Redis with `fence=clock`, can lose a grant in a failover. The resource then rejects the holder with the lower
    /// fence. [`Capabilities::scope`] names any further condition.
    Correctness,
}

/// Whether a store issues fences, and where they come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceSource {
    /// The store issues no fences. The text gives the reason, phrased as the second half of a sentence.
    None(&'static str),
    /// The store issues a fence with every grant. The text says where it keeps them.
    Issued(&'static str),
}

/// When a lock becomes free after its holder has died.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FreedOnDeath {
    /// As soon as the holder's process has ended.
    AtOnce,
    /// When the TTL has run out.
    AfterTtl,
    /// When the holder's session with the store has expired.
    AfterSession,
}

/// The order in which a store serves waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// First come, first served, across all processes. The text describes any exceptions.
    FirstCome(&'static str),
    /// The store promises no order.
    None,
}

/// What one store supports and guarantees.
///
/// Check it if your program lets its users choose the store but depends on a feature. Fencepost uses the same data to
/// decide whether `fenced()` accepts a store, to fill the manual's tables and `fencepost advise`, and to choose the
/// conformance tests.
///
/// A later release can add fields, so a store sets those that it knows and takes the rest from [`new`](Self::new):
///
/// ```
/// # use fencepost_core::capabilities::Capabilities;
/// let capabilities = Capabilities { shared: true, ..Capabilities::new("Shelf", "shelf://HOST") };
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Capabilities {
    /// The store's name in messages, such as `Redis`.
    pub store: &'static str,
    /// The form of its URL, for display.
    pub url: &'static str,
    /// The purpose for which its locks are safe.
    pub class: Class,
    /// Any restriction on that class, such as `one host`, or else an empty string.
    pub scope: &'static str,
    /// Where fences come from.
    pub fence: FenceSource,
    /// Whether a grant ends after its TTL unless the client renews it.
    pub expires: bool,
    /// When the lock of a dead holder becomes free.
    pub freed_on_death: FreedOnDeath,
    /// How a waiter learns that its turn has come, for display.
    pub wakes_by: &'static str,
    /// In which order waiters are served.
    pub order: Order,
    /// Whether a holder learns immediately when an administrator deletes its record with the store's own tools.
    /// Otherwise it finds out at its next renewal.
    pub tells_deletion: bool,
    /// Whether several readers can hold a lock.
    pub shared: bool,
    /// Whether the store has semaphores.
    pub permits: bool,
    /// Whether the store can take several locks in one step. If not, the client takes them one after the other.
    pub several: bool,
    /// Whether the store has [cells](crate::cells), which elections, scheduled jobs, latches, groups and `once` need.
    pub cells: bool,
    /// Whether a grant depends on the client that claimed it, for example on its session, so that no other client can
    /// renew it with the owner token.
    #[serde(skip)]
    pub tied_to_client: bool,
    /// Whether the locks exist only in this process, so that no other process has to release them after a crash.
    #[serde(skip)]
    pub in_process: bool,
    /// Whether a part of a lost grant can remain and keep others out, as during a move between two stores. The client
    /// then leaves that part held until the work has stopped.
    #[serde(skip)]
    pub partial_losses: bool,
    /// By how much [`Holder::expires_in`](crate::claim::Holder::expires_in) can be too long because the server rounds
    /// up. It is zero for a store that counts in milliseconds.
    #[serde(skip)]
    pub precision: Duration,
    /// How many reads a listing of many cells, such as that of all jobs, sends at a time. Raise it if concurrent reads
    /// share a round trip.
    #[serde(skip)]
    pub reads_at_once: usize,
    /// Does the job of `#[non_exhaustive]`, which would also forbid `..Capabilities::new(…)` in other crates.
    #[doc(hidden)]
    #[serde(skip)]
    pub non_exhaustive: NonExhaustive,
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NonExhaustive;

impl Capabilities {
    /// Returns the capabilities of a store that has only exclusive locks with a TTL, without fences or a queue.
    pub const fn new(store: &'static str, url: &'static str) -> Self {
        Self {
            store,
            url,
            class: Class::Efficiency,
            scope: "",
            fence: FenceSource::None("it has no source for them"),
            expires: true,
            freed_on_death: FreedOnDeath::AfterTtl,
            wakes_by: "polling",
            order: Order::None,
            tells_deletion: false,
            shared: false,
            permits: false,
            several: false,
            cells: false,
            tied_to_client: false,
            in_process: false,
            partial_losses: false,
            precision: Duration::ZERO,
            reads_at_once: 32,
            non_exhaustive: NonExhaustive,
        }
    }

    /// Returns whether any client that knows the owner token can renew a grant, rather than only the one that claimed
    /// it.
    pub fn any_client_renews(&self) -> bool {
        self.expires && !self.tied_to_client
    }

    /// Returns whether a grant ends when its holder's process does. During a move between two stores, such a grant can
    /// have a TTL as well.
    pub fn grants_end_with_process(&self) -> bool {
        !self.expires || (self.freed_on_death == FreedOnDeath::AtOnce && self.tied_to_client)
    }
}
