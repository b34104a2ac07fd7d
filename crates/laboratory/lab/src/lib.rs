//! The fault laboratory: it breaks real servers and real client processes, and a checker judges the recorded history.
//!
//! This crate is not a public API, so any release can change it.
//!
//! | word | meaning | file |
//! |---|---|---|
//! | scenario | steps that lead into a danger, for instance a holder that is paused beyond its lease | `scenarios/` |
//! | topology | a store with the servers that it has here | `topology.rs` |
//! | subject | a store and a client: a column of the matrix | `subject.rs` |
//! | cell | a scenario on a subject, with the verdict that it expects | `cell.rs`, `matrix.rs` |
//! | stage | the servers, the clients and the resource of one run | `stage.rs` |
//! | deployment | the servers of one store: how to start them, and the faults to make there | `deployment/` |
//! | client | a client process that the laboratory directs | `client_process.rs`, `agent.rs` |
//! | storm | random operations under random faults, in place of a scenario | `storm.rs` |
//! | verdict | what the history of a run shows | `verdict.rs`, `judgement.rs` |
//!
//! The files form floors, and none uses a floor above its own:
//!
//! | floor | files |
//! |---|---|
//! | runs and reports | `matrix`, `storm`, `measure`, `twice`, `report`, `cell` |
//! | scenarios | `scenarios`, `scenario` |
//! | one run | `stage`, `client_process` |
//! | servers and clients | `deployment`, `agent`, `resource`, `lock`, `subject`, `topology` |
//! | ground | `stop`, `time`, `fault`, `cut`, `programs`, `recorder`, `verdict`, `judgement`, `expected` |
//!
//! # Design
//!
//! **A cell fails when it differs from its expectation, in either direction.** OVERLAP is the right answer on a store
//! without fences. The exit code says whether any cell differs.

pub mod agent;
mod cell;
mod client_process;
mod cut;
mod deployment;
mod expected;
mod fault;
mod judgement;
mod lock;
pub mod matrix;
pub mod measure;
mod programs;
mod recorder;
pub mod report;
mod resource;
mod scenario;
pub mod scenarios;
mod stage;
mod stop;
pub mod storm;
mod subject;
mod time;
mod topology;
pub mod twice;
mod verdict;
mod versions;

pub use client_process::AgentCommand;
pub use cut::{CutBy, Wish};
pub use expected::{Expected, NotPlayed};
pub use fencepost_servers::give_up;
pub use judgement::{Judgement, Safety};
pub use lock::LOCK;
pub use scenario::{About, Reached, Scenario};
pub use stage::Stage;
pub use stop::Stop;
pub use time::{IDLE_LIMIT, TTL};
pub use verdict::Verdict;
