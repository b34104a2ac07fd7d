//! The core of Fencepost: its types, the contract of a store, and all logic that needs no server and no disk. To use
//! locks, take the crate `fencepost`, which adds the guards, the stores and `Locks::open`.
//!
//! # What is public API
//!
//! You can rely on the items that the documentation of `fencepost` shows, and on those that [the guide to writing a
//! store] names. Everything else serves Fencepost's own crates, and can change in any release.
//!
//! To write a store, begin with [`engine::Backend`] or [`store::Store`].
//!
//! | question | module |
//! |---|---|
//! | What does a client ask for? | [`name`], [`claim`], [`limits`], [`owner`], [`purpose`], [`listing`], [`pruning`] |
//! | What does a store return? | [`claim`], [`fence`], [`error`] |
//! | What must a store do? | [`store`] and [`cells`]; [`memory`] is the reference, [`capabilities`] lists the differences |
//! | Are the settings of a server safe? | [`diagnosis`] |
//! | How does a store keep a lock in one value that it changes on condition? | [`engine`] |
//! | How does a URL open a store? | [`url`], [`scheme`], [`secret`], `tls` |
//! | How do I wrap a store? | [`layer`] |
//! | Which time counts? | [`clock`] |
//! | What must the child of a fork do? | [`fork`] |
//!
//! # Labels
//!
//! A label such as (C1) names one of [the rules] that the conformance suite tests on every store. Its letter is the
//! subject: **T**ime, **O**wnership, **L**oss, **R**enewal, **W**aiting, **C**ancellation (with errors and names), or
//! **F**ences.
//!
#![doc = concat!("[the guide to writing a store]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/contributing/adding-a-store.md")]
#![doc = concat!("[the rules]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/ARCHITECTURE.md#the-rules")]

mod connecting;
mod contract;
mod host;
mod os;
mod requests;
mod stores;
mod time;

#[cfg(feature = "tls")]
pub use connecting::tls;
pub use connecting::{scheme, secret, url};
pub use contract::{
    capabilities, cells, claim, diagnosis, error, fence, layer, limits, listing, name, owner, pruning, purpose, store,
};
pub use host::fork;
pub use stores::{engine, memory};
pub use time::clock;

// The rest is for Fencepost's own crates.
#[cfg(feature = "http")]
#[doc(hidden)]
pub use connecting::{http, issued, plugin};
#[cfg(feature = "advisory")]
#[doc(hidden)]
pub use contract::advisory;
#[cfg(feature = "key-slot")]
#[doc(hidden)]
pub use contract::key_slot;
#[doc(hidden)]
pub use {
    connecting::{addresses, failure, files, invisible, primary, single_flight},
    contract::refusal,
    host::{future, mutex, process, task},
    requests::{
        answer_limit, batcher, batches, claim_path, cleanup, demand, exchange, hot_locks, known_queue, outage_timer,
        particulars, per_lock, presence, slots, update, wake_ups, window,
    },
    stores::{quorum, record},
    time::{backoff, machine, schedule},
};
