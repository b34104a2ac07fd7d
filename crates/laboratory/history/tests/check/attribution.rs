//! A finding is about the grants and requests that cause it, whatever else happens at the lock.

use fencepost_history::{Kind, Options};

use crate::examples::{findings, findings_with};

#[test]
fn a_dishonest_release_of_a_permit_is_found_behind_a_grant_of_another_slot() {
    let permit = |at: u32, by: &str, slot: u32| {
        format!(
            r#"{{"at":{at},"by":"{by}","event":"invoke","verb":"acquire","lock":"x","grant":"{by}1","holding":{{"permits":{{"count":1,"limit":3}}}}}}
            {{"at":{at},"by":"{by}","event":"ok","answer":"granted","ttl":100,"until":{at},"slots":[{slot}]}}
            "#
        )
    };
    let release = r#"{"at":220,"by":"a","event":"invoke","verb":"release","lock":"x","grant":"a1"}
        {"at":221,"by":"a","event":"ok","answer":"released"}"#;
    let with_b_in = |slot| findings(&(permit(0, "a", 0) + &permit(200, "b", slot) + &permit(210, "c", 1) + release));
    assert!(with_b_in(0).has(Kind::DishonestAnswer));
    assert_eq!(with_b_in(2).list, []);
}

#[test]
fn a_lock_that_nobody_wants_does_not_recover_slowly() {
    let asked_at = |at: u32| {
        let lines = format!(
            r#"{{"at":0,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}}
            {{"at":1,"by":"a","event":"ok","answer":"granted"}}
            {{"at":5,"by":"a","event":"died"}}
            {{"at":{at},"by":"b","event":"invoke","verb":"acquire","lock":"x","grant":"b1"}}
            {{"at":9000,"by":"b","event":"ok","answer":"granted"}}"#
        );
        findings_with(&lines, &Options { slowest_recovery: Some(1_000_000_000), ..Options::default() })
    };
    assert!(asked_at(5000).has(Kind::SlowRecovery));
    assert_eq!(asked_at(8999).list, []);
}

#[test]
fn a_reader_does_not_bypass_a_reader() {
    let lines = r#"{"at":0,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1","holding":"shared"}
        {"at":1,"by":"b","event":"invoke","verb":"acquire","lock":"x","grant":"b1","holding":"shared"}
        {"at":2,"by":"b","event":"ok","answer":"granted"}
        {"at":3,"by":"a","event":"ok","answer":"granted"}"#;
    assert_eq!(findings(lines).measures.most_bypassed, 0);
}

#[test]
fn a_grant_that_was_broken_before_its_reply_arrived_is_no_double_grant() {
    let found = findings(
        r#"{"at":0,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}
        {"at":1,"by":"admin","event":"freed","grant":"a1","why":"break"}
        {"at":2,"by":"b","event":"invoke","verb":"acquire","lock":"x","grant":"b1"}
        {"at":3,"by":"b","event":"ok","answer":"granted"}
        {"at":4,"by":"a","event":"ok","answer":"granted"}"#,
    );
    assert!(found.has(Kind::BeliefOverlap) && !found.has(Kind::DoubleGrant), "{found:#?}");
}
