//! Runs the suite in a test program with `harness = false`.
//!
//! # Design
//!
//! **A rule that does not apply is reported as ignored.** A rule finds that out while it runs, and Rust's own harness
//! can then only report a pass. Rejected: asking a store's author for a list of such rules. The stores of this
//! repository have one in `sites/exemptions.txt`, so that none loses a rule unnoticed.

use std::{env, panic, process::ExitCode, thread, time::Duration};

use fencepost_core::{
    clock::{BootClock, Clock},
    mutex::Mutex,
};
use libtest_mimic::{Arguments, Completion, Trial};

use crate::site::{DoesNotApply, Verdict};

/// How long each test of this program took.
static TIMES: Mutex<Vec<(String, Duration)>> = Mutex::new(Vec::new());

/// A rule's name, and a function that checks the rule on a fresh site.
pub type Rule = (&'static str, fn() -> Verdict);

/// All [rules](Rule) on the sites of one constructor, or the listed ones. The arguments are those of
/// [`conformance_suite!`](crate::conformance_suite).
#[macro_export]
macro_rules! rules_on {
    ($site:path) => {
        $crate::every_rule!($site, rules_on)
    };
    ($site:path; $($module:ident: $($rule:ident)+;)+) => {
        &[$($((stringify!($rule), || $crate::judge($site(), &|site| Box::pin($crate::rules::$module::$rule(site)))),)+)+]
    };
}

/// The tests of one program. Each has the name `STORE::RULE`.
#[derive(Debug, Default)]
pub struct Suite(Vec<Trial>);

impl Suite {
    /// Adds the rules of one store.
    pub fn add(&mut self, store: &str, rules: &[Rule]) {
        self.0.extend(rules.iter().map(|(rule, check)| trial(format!("{store}::{rule}"), *check)));
    }

    /// Adds a test that is ignored if it has a label. The label stands before its name.
    #[cfg(feature = "sites")]
    pub(crate) fn add_labelled(
        &mut self,
        name: String,
        label: String,
        check: impl FnOnce() -> Verdict + Send + 'static,
    ) {
        self.0.push(trial(name, check).with_ignored_flag(!label.is_empty()).with_kind(label));
    }

    /// Runs the tests that the command line selects. With `--report-time`, it prints their times at the end.
    pub fn run(self) -> ExitCode {
        let (timing, others): (Vec<_>, Vec<_>) = env::args().partition(|argument| argument == "--report-time");
        let mut arguments = Arguments::from_iter(others);
        arguments.test_threads = arguments.test_threads.or_else(|| env::var("RUST_TEST_THREADS").ok()?.parse().ok());
        let conclusion = libtest_mimic::run(&arguments, self.0);
        if !timing.is_empty() {
            TIMES.lock().iter().for_each(|(name, time)| println!("test {name} ... took <{:.3}s>", time.as_secs_f64()));
        }
        conclusion.exit_code()
    }
}

fn trial(name: String, check: impl FnOnce() -> Verdict + Send + 'static) -> Trial {
    Trial::ignorable_test(name.clone(), move || {
        let began = BootClock.now();
        // Sites and holders read the name of the test from its thread.
        let outcome = thread::Builder::new().name(name.clone()).spawn(check)?.join();
        TIMES.lock().push((name, BootClock.now().since(began)));
        match outcome {
            Ok(Ok(())) => Ok(Completion::Completed),
            Ok(Err(DoesNotApply(reason))) => Ok(Completion::ignored_with(reason)),
            Err(broken) => panic::resume_unwind(broken),
        }
    })
}
