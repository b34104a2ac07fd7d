//! The suite that every store must pass, and the tools to test a store.
//!
//! Only what `tests/outside` uses is a public API: [`conformance_suite!`] and [`Site`]. Any release can change the rest.
//!
//! A rule is a public async function in `src/rules`, with a line in `src/rules/list.rs`. It works on a [`Site`]: a
//! store to test, and what an administrator, a network and a failing server can do to it. The store's [`Capabilities`]
//! choose the rules that apply. The [`harness`] reports any other rule as ignored, with the reason.
//!
//! # To run one store's suite
//!
//! ```text
//! ./check conformance -- redis::   # all rules on Redis
//! ./check conformance -- o2_       # one rule on every store
//! scripts/testing/planted-bugs             # does the suite catch what it should?
//! ```
//!
//! # To add a store
//!
//! In this repository, write a site in [`sites`] (what an administrator's tools do to a record), and one line in
//! `src/sites/plan.rs`.
//!
//! In a repository of your own, make this crate a dev-dependency without its default features, from the same source as
//! `fencepost-core`. The site defines its URL and the store's scheme. The whole test program has 20 lines: see
//! `tests/outside` in this crate's folder.
//!
//! The constructor is an async function that returns a new site, for instance with a server of its own. Everything that
//! it started ends when the site is dropped. Every rule gets its own site, so no test depends on another.
//!
//! Time limits in rules have a wide margin. A rule fails if it has not ended after [`LIMIT`].
//!
//! [`Site`]: site::Site
//! [`Capabilities`]: fencepost_core::capabilities::Capabilities

pub mod clocks;
pub mod crowd;
pub mod harness;
pub mod holder;
pub mod once_log;
mod os;
pub mod resource;
pub mod rules;
pub mod site;
#[cfg(feature = "sites")]
pub mod sites;
mod steps;

use std::{future::Future, io::Write, pin::Pin, time::Duration};

use fencepost::Locks;

use crate::site::{Site, Verdict};

/// How long one rule may take.
pub const LIMIT: Duration = Duration::from_secs(120);

/// A rule at work on a site.
pub type Proof<'a> = Pin<Box<dyn Future<Output = Verdict> + 'a>>;

/// Puts one rule to the test on a fresh site. A test calls this on its own thread; `rule` may start more processes of
/// this test program, as [holders](holder).
///
/// # Panics
/// When the rule is broken, or has not ended after [`LIMIT`].
pub fn prove<S: Site>(site: impl Future<Output = S>, rule: &dyn for<'a> Fn(&'a S) -> Proof<'a>) {
    if let Err(reason) = judge(site, rule) {
        // Not by `print!`, which the test harness hides for a test that passes.
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        let _ = writeln!(std::io::stderr(), "{test}: does not apply: {}", reason.0);
    }
}

/// As [`prove`], but returns whether the rule applies.
#[doc(hidden)]
pub fn judge<S: Site>(site: impl Future<Output = S>, rule: &dyn for<'a> Fn(&'a S) -> Proof<'a>) -> Verdict {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    judge_on(&runtime.expect("a runtime"), site, rule)
}

fn judge_on<S: Site>(
    runtime: &tokio::runtime::Runtime,
    site: impl Future<Output = S>,
    rule: &dyn for<'a> Fn(&'a S) -> Proof<'a>,
) -> Verdict {
    if let Some((url, namespace)) = holder::store_to_hold_on() {
        let locks = Locks::builder(&url).scheme(site::scheme_of(&url, S::scheme())).namespace(namespace);
        runtime.block_on(holder::obey(locks));
        std::process::exit(0); // a holder process has no test result to report
    }
    runtime.block_on(async {
        let site = site.await;
        site.present()?;
        tokio::time::timeout(LIMIT, rule(&site)).await.expect("the rule must end within its limit")
    })
}
