//! Records what happened to a lock as a list of events, and checks the list for faults.
//!
//! The format of a history is stable, but this crate is not a public API, so any release can change it.
//!
//! A history has the requests and answers of clients, how long each client believed that it held a lock, what a
//! resource accepted and rejected, and which faults were made. It separates *believes* from *holds*:
//!
//! - A client **believes** that it holds a lock from the answer that grants it. It stops at its own deadline, when
//!   it begins to release, when it learns of the loss, or when it dies.
//! - A store **surely holds** a lock for a client from the answer on, for the TTL counted from *before* the request.
//!   During this time it may not grant the lock to another client.
//!
//! [`read`] reads a history from JSON lines, with one [`Event`] each. Any tool can write them;
//! `docs/reference/lock-history-format.md` has the format. [`check()`] judges a history in O(n log n) and returns
//! [`Findings`].
//!
//! ```
//! let text = r#"
//! {"at":1000,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}
//! {"at":2000,"by":"a","event":"ok","answer":"granted","ttl":9000,"until":9500}
//! {"at":3000,"by":"b","event":"invoke","verb":"acquire","lock":"x","grant":"b1"}
//! {"at":4000,"by":"b","event":"ok","answer":"granted","ttl":9000,"until":11500}
//! "#;
//! let history = fencepost_history::read(text.as_bytes()).whole()?;
//! let options = fencepost_history::Options { tolerance: 0, ..Default::default() };
//! let findings = fencepost_history::check(&history, &options);
//! assert_eq!(findings.list[0].kind, fencepost_history::Kind::DoubleGrant);
//! # Ok::<(), fencepost_history::BrokenLines>(())
//! ```

mod check;
mod event;
mod fence;
mod finding;
mod foreign;
mod history;
mod holds;
mod line;
mod reader;
mod timeline;

pub use check::{Options, check};
pub use event::{Answer, Event, Holding, Phase, Verb, What};
pub use finding::{Finding, Findings, Kind, Measures};
pub use foreign::Foreign;
pub use history::{History, Name, Recorded};
pub use holds::{Attempt, Hold, Outcome};
pub use reader::{BrokenLine, BrokenLines, Head, Reading, VERSION, read};
pub use timeline::Timeline;
