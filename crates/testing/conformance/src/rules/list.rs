//! The list of all rules, with what each is about and how it must be run.
//!
//! # Design
//!
//! **A rule runs where it can fail.** A rule about the client or a primitive gives the same result on every store, so
//! the full run checks it in virtual time and on Redis. Rejected: a search of each rule's text for what it does, which
//! misses the functions that the rule calls.

use self::{Mark::*, Subject::*};
use crate::{Proof, site::Site};

/// A rule, and what it declares.
pub(crate) struct Declared {
    pub(crate) name: &'static str,
    pub(crate) subject: Subject,
    marks: &'static [Mark],
    pub(crate) check: for<'a> fn(&'a dyn Site) -> Proof<'a>,
}

/// What a rule is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The client, or a primitive that is built on locks and cells.
    Client,
    /// What each store does in its own way.
    Store,
    /// A store under load.
    Load,
}

/// How a rule must be run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// It passes on a machine of any speed, so the quick run has it on real stores. Its clients get long timeouts.
    Quick,
    /// It waits for a TTL or a timeout, or starts many processes.
    Slow,
    /// It disturbs other clients of its servers, or leaves its namespace. So it gets servers of its own.
    Disturbs,
    /// It may kill its servers, so it gets its own too.
    Stops,
    /// It expects exact fences, so it gets its own too. A deletion in any namespace can raise a server's minimum fence.
    ExactFences,
    /// It delays flushes. Where a site can do that, it starts servers of its own.
    SlowFlushes,
    /// It cannot run in virtual time, since it has a second runtime or never sleeps.
    RealTime,
    /// It keeps its server busy. With a slow server, it needs a quiet machine.
    Busy,
    /// It has a crowd of waiters. On Redlock, it needs a quiet machine: each must confirm five votes within a second.
    ManyWaiters,
    /// It needs a quiet machine.
    Alone,
}

impl Declared {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        ALL.iter().find(|rule| rule.name == name)
    }

    pub(crate) fn is(&self, mark: Mark) -> bool {
        self.marks.contains(&mark)
    }

    pub(crate) fn shares_servers(&self) -> bool {
        !self.is(Disturbs) && !self.is(Stops) && !self.is(ExactFences)
    }
}

/// Defines `ALL`, and `every_rule!` for the macros that make a test of each rule. The first argument is a dollar sign.
macro_rules! rules {
    ($d:tt $($module:ident { $($name:ident: $subject:ident $(, $mark:ident)*;)+ })+) => {
        pub(crate) const ALL: &[Declared] = &[$($(Declared {
            name: stringify!($name),
            subject: $subject,
            marks: &[$($mark),*],
            check: |site| Box::pin(super::$module::$name(site)),
        },)+)+];

        #[doc(hidden)]
        #[macro_export]
        macro_rules! every_rule {
            ($d site:path, $d then:ident) => {
                $d crate::$d then! { $d site; $($module: $($name)+;)+ }
            };
        }
    };
}

rules! { $
    barriers {
        a_latch_opens_when_all_have_arrived: Client;
        nobody_passes_a_barrier_alone: Client;
        c1_who_leaves_a_barrier_is_not_counted: Client;
        t2_work_is_due_once_in_a_period: Client, Slow;
        a_turn_that_is_given_back_is_due_again: Client;
        a_shorter_period_counts_at_once: Client, Slow;
    }
    basics {
        w1_a_waiter_gets_the_lock_after_the_release: Store, Quick;
        t1_a_lease_that_nobody_renews_passes_on_after_its_deadline: Store, Slow, Quick;
        f1_a_write_after_a_pause_is_rejected: Store, Slow, Quick;
    }
    batching {
        o1_claims_at_the_same_moment_get_only_what_is_free: Store, Quick;
        o2_releases_at_the_same_moment_each_have_their_own_effect: Store;
        f1_fences_rise_for_claims_at_the_same_moment: Store;
        c2_claims_whose_common_reply_is_lost_have_an_unknown_outcome: Store;
        o2_of_clients_that_race_for_the_last_permit_at_most_one_gets_it: Store;
    }
    cancellation {
        c1_dropped_acquires_leave_nothing: Store;
        c1_a_cancelled_waiter_leaves_the_queue: Store;
        c1_a_dropped_claim_poisons_nothing: Store, Slow, Busy;
        c1_a_waiting_limit_leaves_no_waiter: Store, Slow;
        c1_a_late_claim_of_a_live_client_is_released: Store, Slow;
    }
    cells {
        no_change_of_a_cell_is_lost: Store, Busy;
        a_repeated_change_answers_as_the_first: Store, Quick;
        c2_a_change_that_was_made_and_overwritten_is_no_conflict: Store, Slow;
        no_version_of_a_cell_comes_twice: Store;
        t2_a_cell_expires_by_the_stores_clock: Store, Slow;
        w1_a_change_of_a_cell_is_told: Store;
        a_cell_holds_as_much_as_it_says: Store;
    }
    crowded_clients {
        r1_a_crowd_at_one_lock_harms_no_other: Store, Slow, Alone;
        r1_an_impatient_crowd_at_one_lock_harms_no_other: Load, Disturbs, Alone;
        c2_the_crowds_of_many_clients_hear_that_the_lock_is_busy: Load, Disturbs, Alone;
    }
    crowded_holders {
        r1_waiters_cost_no_holder_its_lease: Store, Slow, SlowFlushes, Busy;
        r1_hundreds_of_waiters_cost_no_holder_its_lease: Load, Disturbs, SlowFlushes, Alone;
    }
    elections {
        everybody_hears_who_leads: Store;
        a_resigned_leadership_passes_at_once: Client;
        l1_a_deposed_leader_says_nothing_more: Client;
        l1_a_paused_leader_finds_out_at_its_first_look: Client, Slow;
        the_word_of_a_dead_leader_ends: Client, Slow, RealTime;
        who_closes_its_locks_takes_its_word_back: Client;
        the_highest_priority_that_waits_leads_next: Client;
        f1_terms_rise: Store;
    }
    errors {
        c2_unavailable_is_never_busy: Store, Stops;
        c2_busy_and_a_break_describe_the_holder_as_the_listing_does: Store;
        c2_every_call_ends_where_nothing_is_answered: Store, Slow;
        c2_an_error_tells_what_it_is_about: Store, Stops;
        c2_every_verb_survives_forgotten_scripts: Store, Disturbs;
        c2_every_verb_survives_a_restart: Store, Stops;
        c3_names_never_collide: Store;
        c3_namespaces_are_apart: Store, Disturbs;
        c4_a_foreign_value_is_reported_at_once: Store;
        c4_missing_rights_are_reported_at_once: Store, Disturbs;
    }
    fences {
        f1_fences_rise_and_stay_for_the_lease: Store, Quick;
        f1_fences_rise_in_the_order_of_holding: Store, Slow, Busy;
        f1_fences_rise_across_processes_and_kills: Load, Disturbs;
        f1_a_store_without_fences_refuses_correctness: Client;
        f1_no_update_is_lost_when_the_resource_checks: Store, Slow, Busy, ManyWaiters;
        f2_the_fence_comes_with_the_grant: Store;
        f3_readers_never_advance_a_fence: Store, ExactFences;
        f1_raised_fences_hold_for_all_locks_and_clients: Store, Disturbs;
        f1_successive_fences_differ_as_doubles: Store, Disturbs;
        f4_a_fence_never_goes_back: Store, Quick;
        f1_fences_rise_over_a_restart_of_the_server: Store, Stops;
        f4_an_unreadable_fence_is_not_started_again: Store, Disturbs;
    }
    large_reads {
        r1_a_crowd_at_one_large_cell_holds_up_no_renewal: Store, Slow, Disturbs, Alone;
        r1_reads_of_many_large_cells_hold_up_no_renewal: Load, Disturbs, Alone;
    }
    listing {
        pages_have_each_lock_once_in_the_order_of_names: Store;
        o2_an_owner_token_finds_only_its_own_grant: Store;
    }
    long_queues {
        w3_a_long_queue_keeps_its_order: Store;
        a_newcomer_to_a_long_queue_learns_who_is_before_it: Store;
    }
    loss {
        l1_the_holder_is_told_at_its_deadline: Client, Slow;
        l1_a_paused_holder_finds_out_at_its_first_look: Store, Slow;
        l1_a_deleted_record_is_a_loss: Store, Slow;
        l1_a_forced_lock_is_lost_to_its_holder: Store;
        l1_closing_gives_back_and_tells: Store;
        l1_closing_reaches_a_waiter_in_whatever_moment: Store;
        l2_work_is_cancelled_on_loss: Client;
        l2_an_outage_is_not_yet_loss: Store, Slow;
        l3_a_lost_grant_is_not_renewed_and_its_record_goes: Store;
        l3_the_name_can_be_taken_again_by_the_same_client: Store, Slow;
        l4_a_deletion_is_heard_without_asking: Store;
        l4_a_record_made_permanent_is_found: Store, Slow;
    }
    members {
        members_see_who_comes_and_goes: Client, Slow, RealTime;
        a_paused_member_is_gone_until_it_wakes: Client, Slow;
        who_closes_its_locks_leaves_the_group: Client;
        groups_are_listed_with_their_members: Client, Slow, RealTime;
        each_shard_has_one_owner: Client;
    }
    modelled {
        readers_and_writers_go_as_in_the_model: Store;
        permits_go_as_in_the_model: Store;
    }
    once {
        a_result_is_kept_and_told_to_all_who_repeat: Client;
        who_comes_meanwhile_is_told_who_is_at_it_or_waits: Client;
        a_failure_and_a_dropped_run_leave_the_key_free: Client;
        a_result_that_is_too_long_is_noted_and_its_work_not_repeated: Client;
        t2_a_key_is_new_when_its_time_is_over: Client, Slow;
        each_key_is_done_once_by_processes_of_which_some_are_killed: Store, Slow;
    }
    ownership {
        o1_tasks_of_one_client_exclude_each_other: Store;
        o3_two_releases_of_a_lost_lease_both_say_so: Store, Slow;
        o2_a_stale_release_changes_nothing: Store, Quick;
        o2_a_stale_renewal_changes_nothing: Store;
        o2_a_renewal_never_creates: Store, Quick;
        o2_an_owner_value_counts_only_for_its_own_lock: Store, Quick;
        o2_a_repeated_claim_answers_as_the_first: Store;
        o3_a_release_says_what_it_found: Store;
        o3_another_client_gives_back_by_the_owner_value: Store, Quick;
        o3_a_release_after_expiry_says_so: Store;
        o3_a_cancelled_release_can_be_repeated: Store;
        o3_a_release_without_an_answer_is_unknown: Store, Slow;
        o3_a_release_whose_reply_is_lost_reports_no_loss: Store, Slow;
        o3_a_repeated_release_of_nothing_is_not_called_released: Store;
        o4_a_lock_is_not_reentrant_unless_asked: Client;
    }
    permits {
        the_count_never_exceeds_the_limit: Store, Busy;
        w1_a_dead_holders_permit_comes_back: Store, Slow;
        w3_one_that_waits_for_two_is_not_passed: Store;
        a_differing_limit_is_refused: Store;
        a_name_is_a_lock_or_a_semaphore: Store;
        the_limit_is_changed_on_purpose_only: Store;
        a_change_of_the_limit_reaches_those_who_wait: Store;
        a_changed_limit_outlives_a_hand_over: Store;
        w3_a_waiter_that_claims_again_after_a_change_of_the_limit_keeps_its_place: Store;
        c2_clients_that_try_once_together_are_not_busy_for_each_other: Store;
        the_number_of_permits_makes_sense: Client;
        f3_each_slots_fences_rise: Store;
    }
    pruning {
        f4_pruning_keeps_holders_waiters_and_fences: Store;
        f4_clients_do_not_notice_pruning: Store;
        pruning_keeps_cells_and_repeats_no_version: Store;
    }
    read_write {
        readers_hold_together_and_a_writer_alone: Store, Quick;
        w3_later_readers_do_not_pass_a_writer_that_waits: Store;
        w2_all_readers_that_wait_next_come_in_together: Store;
        l1_a_forced_lock_is_lost_to_all_its_readers: Store;
        a_writer_becomes_a_reader_without_a_gap: Store;
        a_downgraded_lease_is_renewed_and_given_back: Store, Slow;
        an_owner_that_reads_is_refused_as_writer: Client;
        never_both_and_writers_get_their_turn: Store, Busy;
    }
    renewal {
        r1_a_lease_outlives_its_ttl: Store, Slow;
        r1_futures_that_nobody_polls_cost_no_lease: Store, Slow;
        r1_ten_thousand_leases_are_kept: Load, Disturbs, Alone;
        r1_one_bad_lease_disturbs_no_other: Store, Slow, Busy;
        r1_the_time_held_can_be_bounded: Client;
        r2_a_dropped_guard_is_freed: Client;
        r2_a_guard_dropped_with_its_runtime_is_freed: Store, Slow, RealTime;
        r2_a_detached_lease_belongs_to_all_who_know_its_owner_value: Store, Slow;
    }
    several {
        opposite_orders_do_not_deadlock: Store;
        a_waiting_request_does_not_keep_a_holder_from_its_next_lock: Store;
        a_timeout_names_the_lock_that_is_still_busy: Store, Slow;
        o2_one_step_for_several_locks_fails_as_a_whole_after_one_was_taken_over: Store;
        all_or_nothing: Store;
        c1_a_cancelled_request_leaves_nothing: Store;
        the_first_loss_is_the_loss_of_all: Client, Slow;
        senseless_lists_are_refused: Client;
    }
    silent_clients {
        w1_the_waiters_of_a_killed_client_are_passed_over_together: Store, Slow, ManyWaiters;
        w1_the_waiters_of_a_frozen_client_are_passed_over_together: Store, Slow, ManyWaiters;
        w3_a_forgotten_turn_costs_the_other_waiters_of_its_client_no_place: Store, Slow;
    }
    takeover {
        o5_a_dead_process_keeps_no_lock_from_its_host: Store, Slow;
        o5_a_request_for_several_locks_releases_a_dead_holder_of_any: Store;
        o5_the_next_client_holds_after_any_kill: Store, Slow;
        o5_the_last_of_a_long_queue_releases_a_dead_holder: Store;
        o5_a_process_out_of_sight_keeps_its_lock: Store, Slow;
        o5_a_holder_on_a_clone_of_this_machine_keeps_its_lock: Store, Slow;
        o5_a_lock_that_ends_with_its_process_cannot_be_left_to_others: Store;
    }
    time {
        t1_a_deadline_counts_from_before_the_request: Store, Slow;
        t1_a_renewal_by_hand_moves_the_deadline: Store;
        t1_belief_lies_within_the_stores_lease: Store, Slow;
        t1_a_late_reply_is_not_a_grant: Store, Slow;
        t1_an_unknown_answer_never_moves_the_deadline: Store, Slow;
        t1_a_handed_over_grant_counts_from_its_confirmation: Store;
        t2_expiry_is_judged_by_the_stores_clock: Store, Slow;
        t2_time_asleep_counts: Client;
        t3_zero_waiting_time_tries_once: Client;
        t3_a_waiting_limit_ends_in_busy: Store;
        t3_without_a_limit_it_waits_as_long_as_it_takes: Client, Slow;
        t3_the_waiting_time_bounds_a_store_that_is_silent: Store, Slow;
        t3_a_ttl_is_neither_zero_nor_truncated: Store;
    }
    waiting {
        w1_a_release_before_the_wait_is_not_missed: Store;
        w1_no_wake_up_is_missed_without_a_fault: Store, Alone;
        w1_a_cut_message_connection_costs_little: Store, Disturbs;
        w1_a_waiter_wakes_after_the_runtime_of_an_earlier_call_has_ended: Store, RealTime;
        w1_a_waiter_wakes_when_the_holder_dies: Store, Slow;
        w1_a_dead_waiter_is_passed_over: Store, Slow;
        w1_a_dead_waiter_is_passed_over_for_one_of_the_releasing_client: Store, Slow, RealTime;
        w1_a_free_lock_goes_to_its_waiter_whoever_died: Store, Slow, RealTime;
        w1_a_dead_writer_keeps_no_reader_from_the_other_readers: Store, Slow;
        a_lock_is_held_since_the_grant: Store;
        w1_a_waiter_that_forgot_its_turn_is_passed_over: Store, Slow;
        w2_one_release_wakes_one_waiter: Store, ManyWaiters;
        w2_waiters_share_one_connection: Store, Stops, ManyWaiters;
        w2_a_crowd_is_served: Load, Disturbs;
        w3_first_come_first_served: Store;
        w3_first_come_first_served_across_processes: Store;
        w3_in_a_crowd_nobody_is_passed: Store, Slow, RealTime, ManyWaiters;
    }
}
