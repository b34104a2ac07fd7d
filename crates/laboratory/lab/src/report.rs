//! Reports on runs: an HTML page, Markdown for the manual, and a summary for programs.
//!
//! # Design
//!
//! **A parser, arithmetic and a browser test the page.** A headless Chromium opens it on four screens and in both
//! colour schemes, walks through it by keyboard and prints it. The test speaks to it through a pipe and needs nothing
//! else; without a Chromium, the test says so and passes. Rejected: comparing pictures, which change with each release
//! of the browser; a driver for browsers, which is larger than the test.

mod advice;
pub(crate) mod files;
mod introduction;
pub(crate) mod markdown;
pub(crate) mod page;
mod table;
mod timeline;

pub use files::{CellSummary, TrialSummary, prepare, render, unreadable};
pub use page::{history, picture};
