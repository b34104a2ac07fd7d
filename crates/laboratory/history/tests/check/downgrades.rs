//! A writer becomes a reader without a gap: from its request on, readers may hold the lock too, but no writer.
//! [`brute_force`](crate::brute_force) tests the effects on fences and late writes.

use fencepost_history::Kind;

use crate::examples::findings;

const BECAME_A_READER: &str = r#""event":"ok","answer":"renewed","ttl":1000,"until":900"#;
const UNCLEAR: &str = r#""event":"unknown","why":"no answer""#;

const BOTH: [Kind; 2] = [Kind::DoubleGrant, Kind::BeliefOverlap];

/// Returns the findings of this history: a writer asks for a downgrade at 100, gets `answer` at 200, and releases at
/// 500. Another client gets the lock at `granted`.
fn beside(answer: &str, holding: &str, granted: u64) -> Vec<Kind> {
    let findings = findings(&format!(
        r#"{{"at":0,"by":"a","event":"invoke","verb":"acquire","lock":"x","grant":"a1"}}
        {{"at":1,"by":"a","event":"ok","answer":"granted","ttl":1000,"until":900}}
        {{"at":100,"by":"a","event":"invoke","verb":"downgrade","lock":"x","grant":"a1"}}
        {{"at":200,"by":"a",{answer}}}
        {{"at":500,"by":"a","event":"invoke","verb":"release","lock":"x","grant":"a1"}}
        {{"at":501,"by":"a","event":"ok","answer":"already-expired"}}
        {{"at":50,"by":"b","event":"invoke","verb":"acquire","lock":"x","grant":"b1","holding":"{holding}"}}
        {{"at":{granted},"by":"b","event":"ok","answer":"granted","ttl":1000,"until":1000}}"#
    ));
    findings.list.into_iter().map(|finding| finding.kind).collect()
}

#[test]
fn a_reader_comes_in_from_when_the_writer_asks_to_be_one() {
    for answer in [BECAME_A_READER, UNCLEAR] {
        assert_eq!(beside(answer, "shared", 90), BOTH);
        assert_eq!(beside(answer, "shared", 150), [], "before the answer arrives");
        assert_eq!(beside(answer, "shared", 300), []);
    }
}

#[test]
fn a_writer_comes_in_only_after_the_downgraded_hold_ends() {
    for answer in [BECAME_A_READER, UNCLEAR] {
        for too_early in [90, 150, 300] {
            assert_eq!(beside(answer, "alone", too_early), BOTH, "at {too_early}");
        }
        assert_eq!(beside(answer, "alone", 510), []);
    }
}
