//! Tests whether a job is idempotent. It runs the job once on one copy of its data, and twice at once on another copy.
//! Then it reports the differences between the copies.

mod database;
mod directory;
mod job;

pub use self::{
    database::in_databases,
    directory::in_directories,
    job::{Difference, Differs, Ended, Failure, Job, Outcome},
};
