//! What a scenario expects on a subject.

use crate::verdict::Verdict;

/// The expected verdict with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected {
    /// The verdict.
    pub verdict: Verdict,
    /// The reason, in one sentence.
    pub because: &'static str,
}

/// Why a scenario is not tested on a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotPlayed {
    /// It does not apply, or another scenario shows the same.
    Because(&'static str),
    /// The subject is tested in only a few scenarios, and [`Subject::apart`](crate::matrix::Subject::apart) has the
    /// reason.
    Apart,
}

/// The result of [`Scenario::expects`](crate::Scenario::expects) for a subject on which the scenario is not tested.
pub(crate) const fn not_played(because: &'static str) -> Result<Expected, NotPlayed> {
    Err(NotPlayed::Because(because))
}

/// The result of [`Scenario::expects`](crate::Scenario::expects) for a subject on which the scenario is tested.
pub(crate) const fn expect(verdict: Verdict, because: &'static str) -> Result<Expected, NotPlayed> {
    Ok(Expected { verdict, because })
}
