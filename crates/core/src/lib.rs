//! The core of Fencepost: its types, the contract of a store, and all logic that needs no server and no disk. It knows
//! no store but the memory store, and no primitive.
//!
//! | question | module |
//! |---|---|
//! | What does a client ask for? | [`name`], [`claim`], [`limits`], [`owner`], [`purpose`], [`listing`], [`pruning`] |
//! | What does a store return? | [`claim`], [`fence`], [`error`], [`refusal`] |
//! | What must a store do? | [`store`] and [`cells`]; [`memory`] is the reference, [`capabilities`] lists the differences |
//! | Are the settings of a server safe? | [`diagnosis`] |
//! | When is a lease renewed, and when is it lost? | [`machine`], on the [`clock`] |
//! | How does a client change a value only if it is still the one that it read? | [`update`] |
//! | How does a store keep a lock in one value that it changes on condition? | [`engine`], with the rules in [`record`] |
//! | How does a URL open a store? | [`url`], [`scheme`], [`secret`], `secured` |
//! | How do I wrap a store? | [`layer`] |
//! | How does a store connect, and report errors? | `tls`, [`backoff`], [`failure`] |
//! | What must the child of a fork do? | [`fork`] |
//!
//! To write a store, begin with [`engine::Backend`] or [`store::Store`]. To use locks, take the crate `fencepost`,
//! which adds the guards, the stores and `Locks::open`.
//!
//! # Labels
//!
//! A label such as (C1) names one of [the rules] that the conformance suite tests on every store. Its letter is the
//! subject: **T**ime, **O**wnership, **L**oss, **R**enewal, **W**aiting, **C**ancellation (with errors and names), or
//! **F**ences.
//!
#![doc = concat!("[the rules]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/ARCHITECTURE.md#the-rules")]

mod connecting;
mod contract;
mod host;
mod os;
mod requests;
mod stores;
mod time;

pub use connecting::{failure, scheme, secret, url};
#[cfg(feature = "http")]
#[doc(hidden)]
pub use connecting::{http, issued};
#[cfg(feature = "tls")]
pub use connecting::{secured, tls};
pub use contract::{
    capabilities, cells, claim, diagnosis, error, fence, layer, limits, listing, name, owner, pruning, purpose,
    refusal, store,
};
pub use host::fork;
pub use requests::update;
pub use stores::{engine, memory, record};
pub use time::{backoff, clock, machine};

// Only the crates of this repository use these modules, but their paths have been released and must stay. `deprecated`
// is there because it makes `cargo semver-checks` check hidden items. On a `use`, it causes no compiler warning.
#[doc(hidden)]
#[deprecated(note = "for the stores of Fencepost only")]
pub use self::{
    connecting::{addresses, files, invisible, primary, single_flight},
    host::{future, mutex, process, task},
    requests::{batcher, batches, direct_grant, known_queue, particulars, per_lock, presence, slots, wake_ups},
    stores::quorum,
    time::schedule,
};

// Also only for the crates of this repository. `cargo semver-checks` does not check these paths.
#[cfg(feature = "advisory")]
#[doc(hidden)]
pub use contract::advisory;
#[doc(hidden)]
pub use requests::{answer_limit, claim_path, cleanup, exchange, hot_locks};
