//! Random operations on locks, and a judge for what the clients observe.
//!
//! This crate is not a public API, so any release can change it.
//!
//! This crate uses no process, socket or real clock. So `fencepost lab storm` runs it on real servers, and the
//! simulator runs it in virtual time. It serves only these two.
//!
//! # Design
//!
//! **A hold counts only as long as the client proves it.** The client reads the time and then checks its lease. So a
//! slow machine makes proofs shorter, and never makes two of them overlap. Rejected: counting a hold until the client
//! reports its loss, since that report can come after the next grant.

mod choices;
mod judge;
mod observation;
mod operations;
pub mod resource;
mod task;

pub use choices::{LOCKS, Mix, SEMAPHORE, TTL, Wanted};
pub use judge::{Broken, Exemptions, Judgement, Revocation, Violation, judge};
pub use observation::{Fact, Observation, TickFact, nanos};
pub use operations::{NEGLECTED, Workload};
pub use task::Task;
