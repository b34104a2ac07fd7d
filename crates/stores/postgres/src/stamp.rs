//! Checks whether the functions in a database are older than this program's, and so lack later fixes.
//!
//! # Design
//!
//! **A comment in `find_epoch` names the release and a checksum of all functions.** Every release replaces that
//! function, so an old `migrate` removes the stamp. Both parts are computed, so nobody must remember to raise a number,
//! and a release that changes no function needs no migration. Rejected: a column or a `COMMENT`, which an old `migrate`
//! leaves as it is; comparing all sources, for which each client would send them at its start.

use std::cmp::Ordering;

use fencepost_core::diagnosis::{Finding, Severity};

/// The line of `epoch.sql` that becomes the stamp.
const PLACE: &str = "-- STAMP";
/// `schemas.sql` and `has_our_functions` find the stamp by these words.
const START: &str = "-- Functions of release";
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The functions in a database, compared with this program's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Age {
    Older,
    Same,
    Newer,
}

impl Age {
    /// `stamp` is the rest of the line after [`START`]. Older functions lack it. `functions` are this
    /// program's.
    pub(crate) fn of(stamp: Option<&str>, functions: &[&str]) -> Self {
        let Some((release, sum)) = stamp.and_then(|stamp| stamp.trim().split_once(' ')) else { return Self::Older };
        match numbers(release).cmp(&numbers(RELEASE)) {
            _ if sum == checksum(functions) => Self::Same,
            Ordering::Greater => Self::Newer,
            Ordering::Less | Ordering::Equal => Self::Older,
        }
    }
}

/// Writes the stamp into the script of the functions.
pub(crate) fn stamped(script: &str, functions: &[&str]) -> String {
    script.replace(PLACE, &format!("{START} {RELEASE} {}", checksum(functions)))
}

pub(crate) fn older_functions() -> Finding {
    Finding::ok("tables", format!("the database has other functions than Fencepost {RELEASE}"))
        .matters(Severity::Risk, "older functions lack safety fixes")
        .change("run `fencepost migrate` with this version; old clients keep working")
}

fn numbers(release: &str) -> Vec<u64> {
    release.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
}

/// FNV-1a. A checkout with the line ends of Windows has the same.
fn checksum(functions: &[&str]) -> String {
    let bytes = functions.iter().flat_map(|text| text.bytes()).filter(|byte| *byte != b'\r');
    let sum = bytes.fold(0xcbf2_9ce4_8422_2325, |sum: u64, byte| (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    format!("{sum:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_release_counts_only_if_the_functions_differ() {
        let functions = ["CREATE FUNCTION"];
        let ours = checksum(&functions);
        let age = |release: &str, sum: &str| Age::of(Some(&format!(" {release} {sum}")), &functions);
        assert_eq!([age("0.1.2", &ours), age("99.0.0", &ours)], [Age::Same; 2]);
        assert_eq!([Age::of(None, &functions), age("0.0.99", "0"), age(RELEASE, "0")], [Age::Older; 3]);
        assert_eq!(age("10.0.0-rc.1", "0"), Age::Newer);
    }
}
