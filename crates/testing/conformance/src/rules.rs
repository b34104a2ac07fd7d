//! The rules. Each is named after its label and its promise, which is all that many of them have to say. `list.rs` says
//! what each is about, and how it must be run.
#![allow(missing_docs)]

pub mod barriers;
pub mod basics;
pub mod batching;
pub mod cancellation;
pub mod cells;
pub mod crowded_clients;
pub mod crowded_holders;
pub mod elections;
pub mod errors;
pub mod fences;
pub mod large_reads;
#[cfg_attr(not(feature = "sites"), allow(dead_code))]
pub(crate) mod list;
pub mod listing;
pub mod long_queues;
pub mod loss;
pub mod members;
pub mod modelled;
pub mod once;
pub mod ownership;
pub mod permits;
pub mod pruning;
pub mod read_write;
pub mod renewal;
pub mod several;
pub mod silent_clients;
pub mod takeover;
pub mod time;
pub mod waiting;

/// One test for each rule, on fresh sites of one constructor: an async function without arguments that returns a
/// [`Site`](crate::site::Site). With a list of rules, only these, for a site that differs little from another one.
///
/// A rule that does not apply passes, and prints the reason. A [`Suite`](crate::harness::Suite) reports it as ignored.
#[macro_export]
macro_rules! conformance_suite {
    ($site:path) => {
        $crate::every_rule!($site, conformance_suite);
    };
    ($site:path; $($module:ident: $($rule:ident)+;)+) => {$($(
        #[test]
        fn $rule() {
            $crate::prove($site(), &|site| Box::pin($crate::rules::$module::$rule(site)));
        }
    )+)+};
}

/// Whether the test on this thread runs a rule that may stop the server.
/// Sites share a server because starting one is slow, but they start a separate server for such a rule.
pub fn runs_one_that_stops_the_server() -> bool {
    running().is_some_and(|rule| rule.is(list::Mark::Stops))
}

/// Whether that test is of a rule that keeps to its namespace, so that other sites can use the server at the same time.
pub fn runs_one_that_keeps_to_its_namespace() -> bool {
    running().is_some_and(list::Declared::shares_servers)
}

pub(crate) fn running() -> Option<&'static list::Declared> {
    list::Declared::named(std::thread::current().name()?.rsplit("::").next()?)
}
