//! Three simulators in virtual time.
//!
//! This crate is not a public API, so any release can change it.
//!
//! | module | what runs | how it searches |
//! |---|---|---|
//! | [`client`] | the library as users get it, on the engine for compare-and-swap stores | by seed |
//! | [`majority`] | the rounds of Redlock, in a model of client and servers | by seed |
//! | [`fences`] | the rule for fences from clocks | every order of a few steps |

pub mod client;
pub mod fences;
pub mod majority;

pub use majority::{
    plan::{self, Assumptions, Fault, Kind, Plan},
    search,
    world::{self, Breach},
};
