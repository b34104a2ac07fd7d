//! Which rules run on which set-up, and in which run.

use std::process::ExitCode;

use fencepost_core::claim_path::ClaimPath;
use fencepost_servers::{
    Templates,
    set_up::{self, SetUp},
};

use self::Run::*;
use super::{
    etcd::etcd_3_7,
    exemptions,
    memory::judge_in_virtual_time,
    redis::{redlock_fenced, sentinel_fenced},
    tenancy::KeepServers,
};
use crate::{
    harness::Suite,
    judge,
    rules::list::{self, Declared, Mark, Subject},
    site::{Site, Verdict},
    sites,
};

/// The shortest run that has a rule on a set-up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Run {
    /// `./test`.
    Quick,
    /// `./test --full`, if it has the set-up's servers.
    Full,
    /// `./test --all`.
    Extended,
    /// `./release`, which sets `FENCEPOST_SUITE_ALL=1`.
    OnRequest,
}

const BOTH_PATHS: &[ClaimPath] = &[ClaimPath::Fast, ClaimPath::General];

/// Runs the rules on the stores of this repository, as far as the command line selects them.
pub fn run_suite() -> ExitCode {
    exemptions::check_names();
    let _kept = (KeepServers::new(), Templates::shared());
    let mut plan = Plan::default();
    let virtual_time = |rule: &Declared| (!rule.is(Mark::RealTime)).then_some(Quick);
    plan.add_with("virtual_time", None, &set_up::FILE, virtual_time, judge_in_virtual_time);
    plan.add("memory", &set_up::FILE, sites::memory, |rule| {
        Some(if rule.is(Mark::RealTime) { Full } else { Extended })
    });
    plan.add("moving", &set_up::FILE, sites::moving, only(MOVING));
    plan.add("file", &set_up::FILE, sites::file, quick_or(store_rules));

    plan.add("redis", &set_up::REDIS, sites::redis, quick_or(|_| Some(Full)));
    plan.add_forced("redis", &set_up::REDIS, sites::redis, BOTH_PATHS, Full);
    plan.add("redlock", &set_up::REDLOCK, sites::redlock, quick_or(store_rules));
    plan.add_forced("redlock", &set_up::REDLOCK, sites::redlock, &[ClaimPath::General], Full);
    plan.add("sentinel", &set_up::SENTINEL, sites::sentinel, selection_or(Extended));
    plan.add("cluster", &set_up::CLUSTER, sites::cluster, selection_or(Extended));

    plan.add("redis_fenced", &set_up::REDIS_FENCED, sites::redis_fenced, quick_or(fenced_rules));
    plan.add_forced("redis_fenced", &set_up::REDIS_FENCED, sites::redis_fenced, BOTH_PATHS, Extended);
    let fence = |rule: &Declared| only(&["f2_the_fence_comes_with_the_grant"])(rule).or(Some(Extended));
    plan.add("redlock_fenced", &set_up::REDLOCK_FENCED, redlock_fenced, fence);
    plan.add("sentinel_fenced", &set_up::SENTINEL_FENCED, sentinel_fenced, fence);
    plan.add("cluster_fenced", &set_up::CLUSTER_FENCED, sites::cluster_fenced, fence);

    plan.add("postgres", &set_up::POSTGRES, sites::postgres, quick_or(store_rules));
    plan.add_forced("postgres", &set_up::POSTGRES, sites::postgres, &[ClaimPath::Fast], Full);
    let sessions = |rule: &Declared| only(SESSIONS)(rule).or(selection_or(Extended)(rule));
    plan.add("postgres_session", &set_up::POSTGRES_SESSION, sites::postgres_session, sessions);

    plan.add("mysql", &set_up::MARIADB, sites::mysql, quick_or(store_rules));
    plan.add_forced("mysql", &set_up::MARIADB, sites::mysql, BOTH_PATHS, Full);
    plan.add("mysql_session", &set_up::MARIADB_SESSION, sites::mysql_session, only(SESSIONS));

    plan.add("etcd", &set_up::ETCD, sites::etcd, quick_or(store_rules));
    plan.add_forced("etcd", &set_up::ETCD, sites::etcd, BOTH_PATHS, Full);
    let keys = |rule: &Declared| only(ETCD_3_7)(rule).or((rule.subject == Subject::Store).then_some(Extended));
    plan.add("etcd_3_7", &set_up::ETCD, etcd_3_7, keys);
    plan.add_forced("etcd_3_7", &set_up::ETCD, etcd_3_7, &[ClaimPath::General], Extended);
    plan.add("zookeeper", &set_up::ZOOKEEPER, sites::zookeeper, quick_or(store_rules));
    plan.add_forced("zookeeper", &set_up::ZOOKEEPER, sites::zookeeper, &[ClaimPath::Fast], Full);

    // These servers are slow. MySQL has MariaDB's store, and the last three have Deno KV's engine, so a selection is
    // enough.
    plan.add("denokv", &set_up::DENO_KV, sites::denokv, selection_or(Extended));
    plan.add("oracle_mysql", &set_up::MYSQL, sites::oracle_mysql, selection_or(OnRequest));
    plan.add("kubernetes", &set_up::KUBERNETES, sites::kubernetes, selection_or(OnRequest));
    plan.add("s3", &set_up::S3, sites::s3, selection_or(OnRequest));
    plan.add("azure", &set_up::AZURE, sites::azure, selection_or(OnRequest));
    plan.0.run()
}

fn quick_or(other: impl Fn(&Declared) -> Option<Run>) -> impl Fn(&Declared) -> Option<Run> {
    move |rule| if rule.is(Mark::Quick) { Some(Quick) } else { other(rule) }
}

fn store_rules(rule: &Declared) -> Option<Run> {
    Some(if rule.subject == Subject::Client { Extended } else { Full })
}

/// With `fence=clock`, other code confirms a hand-over. So the full run has the rules on waiting and cancellation too.
fn fenced_rules(rule: &Declared) -> Option<Run> {
    let hands_over = ["c1_", "w1_", "w2_", "w3_"].iter().any(|label| rule.name.starts_with(label));
    let is_in_full_run = hands_over && rule.subject == Subject::Store;
    only(REDIS_FENCED)(rule).or(Some(if is_in_full_run { Full } else { Extended }))
}

fn only(names: &'static [&str]) -> impl Fn(&Declared) -> Option<Run> {
    assert!(names.iter().all(|name| Declared::named(name).is_some()), "one of these is no rule: {names:?}");
    move |rule| names.contains(&rule.name).then_some(Full)
}

fn selection_or(other: Run) -> impl Fn(&Declared) -> Option<Run> {
    let selected = only(SELECTION);
    move |rule| selected(rule).or(Some(other))
}

#[derive(Default)]
struct Plan(Suite);

impl Plan {
    fn add<F: Future<Output: Site> + 'static>(
        &mut self,
        name: &'static str,
        set_up: &SetUp,
        site: fn() -> F,
        run: impl Fn(&Declared) -> Option<Run>,
    ) {
        self.add_with(name, None, set_up, run, move |rule| judge(site(), &|site| (rule.check)(site)));
    }

    /// Adds the rules about stores once more for each path that a lone client would not always take. The brief
    /// ones are in the run `brief`.
    fn add_forced<F: Future<Output: Site> + 'static>(
        &mut self,
        name: &'static str,
        set_up: &SetUp,
        site: fn() -> F,
        paths: &[ClaimPath],
        brief: Run,
    ) {
        let run = |rule: &Declared| {
            let costly = [Mark::Disturbs, Mark::Stops, Mark::Slow, Mark::Busy, Mark::ManyWaiters, Mark::Alone];
            let is_brief = !costly.into_iter().any(|mark| rule.is(mark));
            (rule.subject == Subject::Store).then_some(if is_brief { brief } else { Extended })
        };
        for &path in paths {
            self.add_with(name, Some(path), set_up, run, move |rule| {
                path.force();
                judge(site(), &|site| (rule.check)(site))
            });
        }
    }

    fn add_with(
        &mut self,
        name: &'static str,
        path: Option<ClaimPath>,
        set_up: &SetUp,
        run: impl Fn(&Declared) -> Option<Run>,
        judge: impl Fn(&Declared) -> Verdict + Copy + Send + 'static,
    ) {
        let is_requested = std::env::var_os("FENCEPOST_SUITE_ALL").is_some();
        let prefix = path.map_or(name.to_owned(), |path| format!("{name}_{path:?}").to_lowercase());
        for rule in list::ALL {
            let Some(run) = run(rule).filter(|run| *run != OnRequest || is_requested) else { continue };
            let check = move || exemptions::confirm(name, rule.name, judge(rule));
            self.0.add_labelled(format!("{prefix}::{}", rule.name), label(set_up, rule, run), check);
        }
    }
}

/// Says what a test needs, as `#[ignore = "…"]` does for other tests. `scripts/testing/run-tests` reads it.
fn label(set_up: &SetUp, rule: &Declared, run: Run) -> String {
    let tools: Vec<_> = set_up.needs.iter().map(|tool| tool.name).collect();
    let needs = format!("needs {}", tools.join(", "));
    let is_load = rule.subject == Subject::Load;
    // Five servers, or a slow one, keep all cores busy under a load.
    let is_slow = run == OnRequest;
    let is_redlock = set_up.scheme == set_up::REDLOCK.scheme;
    let fills_machine =
        (is_redlock && (is_load || rule.is(Mark::ManyWaiters))) || (is_slow && (is_load || rule.is(Mark::Busy)));
    let parts = [
        (!tools.is_empty(), needs.as_str()),
        (is_load, "load"),
        (run == Quick && !tools.is_empty(), "quick"),
        (!is_load && run == Full && tools.is_empty(), "timed"),
        (!is_load && matches!(run, Extended | OnRequest), "extended"),
        (run != Quick && (fills_machine || rule.is(Mark::Alone)), "alone"),
    ];
    parts.iter().filter_map(|(applies, part)| applies.then_some(*part)).collect::<Vec<_>>().join("; ")
}

/// The rules that depend most on the server, for a set-up whose lock rules another one has shown.
const SELECTION: &[&str] = &[
    "o1_claims_at_the_same_moment_get_only_what_is_free",
    "c2_claims_whose_common_reply_is_lost_have_an_unknown_outcome",
    "o2_of_clients_that_race_for_the_last_permit_at_most_one_gets_it",
    "c1_a_cancelled_waiter_leaves_the_queue",
    "c1_a_late_claim_of_a_live_client_is_released",
    "a_repeated_change_answers_as_the_first",
    "t2_a_cell_expires_by_the_stores_clock",
    "w1_a_change_of_a_cell_is_told",
    "no_version_of_a_cell_comes_twice",
    "a_cell_holds_as_much_as_it_says",
    "r1_a_crowd_at_one_large_cell_holds_up_no_renewal",
    "everybody_hears_who_leads",
    "c2_every_call_ends_where_nothing_is_answered",
    "c3_namespaces_are_apart",
    "c4_a_foreign_value_is_reported_at_once",
    "c4_missing_rights_are_reported_at_once",
    "c3_names_never_collide",
    "c2_unavailable_is_never_busy",
    "f1_fences_rise_and_stay_for_the_lease",
    "f2_the_fence_comes_with_the_grant",
    "f4_an_unreadable_fence_is_not_started_again",
    "f4_a_fence_never_goes_back",
    "pages_have_each_lock_once_in_the_order_of_names",
    "l1_a_deleted_record_is_a_loss",
    "l1_closing_gives_back_and_tells",
    "o2_a_stale_release_changes_nothing",
    "o2_a_stale_renewal_changes_nothing",
    "o2_a_renewal_never_creates",
    "o3_a_release_without_an_answer_is_unknown",
    "readers_hold_together_and_a_writer_alone",
    "t1_a_deadline_counts_from_before_the_request",
    "t1_a_renewal_by_hand_moves_the_deadline",
    "t2_expiry_is_judged_by_the_stores_clock",
    "w1_a_waiter_wakes_after_the_runtime_of_an_earlier_call_has_ended",
    "w3_first_come_first_served",
];

/// Clients that move from one memory space to another: the rules that depend on both.
const MOVING: &[&str] = &[
    "t1_a_handed_over_grant_counts_from_its_confirmation",
    "t3_a_waiting_limit_ends_in_busy",
    "o1_tasks_of_one_client_exclude_each_other",
    "o2_a_stale_release_changes_nothing",
    "o2_a_stale_renewal_changes_nothing",
    "o2_a_renewal_never_creates",
    "o2_an_owner_value_counts_only_for_its_own_lock",
    "o2_a_repeated_claim_answers_as_the_first",
    "o3_a_release_says_what_it_found",
    "o3_another_client_gives_back_by_the_owner_value",
    "o3_a_cancelled_release_can_be_repeated",
    "l1_a_forced_lock_is_lost_to_its_holder",
    "l1_closing_gives_back_and_tells",
    "l4_a_deletion_is_heard_without_asking",
    "r1_a_lease_outlives_its_ttl",
    "r2_a_detached_lease_belongs_to_all_who_know_its_owner_value",
    "w2_a_crowd_is_served",
    "w3_first_come_first_served",
    "c1_dropped_acquires_leave_nothing",
    "c1_a_cancelled_waiter_leaves_the_queue",
    "c1_a_dropped_claim_poisons_nothing",
    "f1_fences_rise_in_the_order_of_holding",
    "f1_no_update_is_lost_when_the_resource_checks",
    "f4_a_fence_never_goes_back",
    "readers_hold_together_and_a_writer_alone",
    "l1_a_forced_lock_is_lost_to_all_its_readers",
    "a_writer_becomes_a_reader_without_a_gap",
    "a_downgraded_lease_is_renewed_and_given_back",
    "never_both_and_writers_get_their_turn",
    "readers_and_writers_go_as_in_the_model",
    "opposite_orders_do_not_deadlock",
    "all_or_nothing",
];

/// With `mode=session`: the rules in which a claim's session matters.
const SESSIONS: &[&str] = &[
    "t1_a_handed_over_grant_counts_from_its_confirmation",
    "o2_a_repeated_claim_answers_as_the_first",
    "w1_a_waiter_wakes_when_the_holder_dies",
    "w1_a_dead_waiter_is_passed_over",
    "w1_the_waiters_of_a_killed_client_are_passed_over_together",
    "w3_first_come_first_served",
    "f2_the_fence_comes_with_the_grant",
    "a_writer_becomes_a_reader_without_a_gap",
];

/// etcd 3.7: a rule for each way in which a client reads its own key.
const ETCD_3_7: &[&str] = &[
    "t1_a_renewal_by_hand_moves_the_deadline",
    "o1_claims_at_the_same_moment_get_only_what_is_free",
    "o2_a_repeated_claim_answers_as_the_first",
    "w2_a_crowd_is_served",
    "w3_first_come_first_served",
    "readers_hold_together_and_a_writer_alone",
    "readers_and_writers_go_as_in_the_model",
    "permits_go_as_in_the_model",
];

/// Redis with `fence=clock`: the rules in which the script for a claim differs.
const REDIS_FENCED: &[&str] = &[
    "t1_a_handed_over_grant_counts_from_its_confirmation",
    "o2_a_repeated_claim_answers_as_the_first",
    "f1_fences_rise_and_stay_for_the_lease",
    "f1_fences_rise_in_the_order_of_holding",
    "f1_no_update_is_lost_when_the_resource_checks",
    "f1_fences_rise_over_a_restart_of_the_server",
    "f2_the_fence_comes_with_the_grant",
    "f3_readers_never_advance_a_fence",
    "f4_a_fence_never_goes_back",
    "f4_an_unreadable_fence_is_not_started_again",
    "f3_each_slots_fences_rise",
    "a_changed_limit_outlives_a_hand_over",
    "a_lock_is_held_since_the_grant",
    "o3_a_cancelled_release_can_be_repeated",
    "readers_and_writers_go_as_in_the_model",
    "permits_go_as_in_the_model",
];
