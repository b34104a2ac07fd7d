//! The contract of a store, with the types of its requests and replies.

#[cfg(feature = "advisory")]
pub mod advisory;
pub mod capabilities;
pub mod cells;
pub mod claim;
pub mod diagnosis;
pub mod error;
pub mod fence;
#[cfg(feature = "key-slot")]
pub mod key_slot;
pub mod layer;
pub mod limits;
pub mod listing;
pub mod name;
pub mod owner;
pub mod pruning;
pub mod purpose;
pub mod refusal;
pub mod store;
pub(crate) mod trail;
