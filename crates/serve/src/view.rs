//! Locks, holders and waiters as clients see them. They never contain an owner token.

use std::{borrow::Cow, collections::BTreeMap, time::Duration};

use fencepost::{
    claim::{Claimant, Holder, LockState, Mode, Waiter},
    election,
};
use fencepost_core::secret::masked;
use serde::Serialize;
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

/// A lock with its holders and waiters.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub(crate) struct Lock {
    /// The name of the lock.
    name: String,
    /// `name` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_name: Option<String>,
    /// Its holders.
    holders: Vec<Party>,
    /// Its waiters, in the order of their queue where the store has one.
    waiters: Vec<Party>,
}

/// Somebody who holds, waits or leads.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub(crate) struct Person {
    /// The name of its host. For clients of this service, the service's.
    host: String,
    /// Its process id on that host.
    pid: u32,
    /// Its user on that host.
    user: String,
    /// Its labels, by their keys. `client` names a client of this service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    /// `labels` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_labels: Option<BTreeMap<String, String>>,
}

/// Who leads an election.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Leader {
    /// The number of the leadership. It rises with each leader.
    term: u64,
    /// `term` as a string, for programs that round large numbers.
    term_str: String,
    /// The leader value, for instance its address.
    word: String,
    /// `word` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_word: Option<String>,
    #[serde(flatten)]
    who: Person,
    /// When it began to lead, in milliseconds since 1970, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    since_unix_ms: Option<u64>,
}

/// A holder or waiter.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub(crate) struct Party {
    #[serde(flatten)]
    who: Person,
    /// How it holds or wants the lock.
    mode: How,
    /// With `permits`: how many permits it holds or wants.
    #[serde(skip_serializing_if = "Option::is_none")]
    permits: Option<u32>,
    /// With `permits`: how many permits the semaphore has.
    #[serde(skip_serializing_if = "Option::is_none")]
    of: Option<u32>,
    /// With `permits`: the numbers of the permits that it holds, from 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    slots: Vec<u32>,
    /// Names this grant for `break`. Nobody can release the lock with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// The holder's fence, if the store issues fences.
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<u64>,
    /// `fence` as a string, for programs that round large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    fence_str: Option<String>,
    /// When it got the lock, or began to wait, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    since_unix_ms: Option<u64>,
    /// When the lease ends unless the holder renews it.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
}

/// How a lock is held or wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum How {
    /// Alone.
    Exclusive,
    /// Together with other readers.
    Shared,
    /// As permits of a semaphore.
    Permits,
}

/// A name for the grant of a holder, made from its owner token if that is known.
pub(crate) fn id(holder: &Holder) -> String {
    let Holder { owner, fence, since_unix_ms, .. } = holder;
    let grant = owner.map_or_else(|| format!("{fence:?} {since_unix_ms:?}"), |owner| owner.to_string());
    hex::encode(&Sha256::digest(grant)[..8])
}

/// Returns the id of a listed holder, for a comparison with the sorted ids that a client has `seen`.
///
/// A holder can have a second id, because PostgreSQL may leave out the owner token when it reports "busy". That id
/// counts too, except for readers, since two of them can look the same without their owner tokens.
pub(crate) fn id_among(holder: &Holder, seen: &[String]) -> String {
    let in_busy = id(&Holder { owner: None, ..holder.clone() });
    if holder.mode != Mode::Shared && seen.binary_search(&in_busy).is_ok() { in_busy } else { id(holder) }
}

/// The value of a `masked_` field: the text without its passwords, or `None` if it has none.
pub(crate) fn if_masked(text: &str) -> Option<String> {
    match masked(text) {
        Cow::Owned(shown) => Some(shown),
        Cow::Borrowed(_) => None,
    }
}

/// A time span in milliseconds, as responses have it.
pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

impl Lock {
    pub(crate) fn of(state: &LockState) -> Self {
        Self {
            name: state.name.to_string(),
            masked_name: if_masked(state.name.as_str()),
            holders: state.holders.iter().map(Party::holding).collect(),
            waiters: state.waiters.iter().map(Party::waiting).collect(),
        }
    }
}

impl Person {
    pub(crate) fn of(claimant: &Claimant) -> Self {
        let Claimant { host, pid, user, labels } = claimant.without_process();
        let labels = BTreeMap::from_iter(labels);
        let has_password = labels.iter().any(|(key, value)| if_masked(key).or_else(|| if_masked(value)).is_some());
        let shown = labels.iter().map(|(key, value)| (masked(key).into_owned(), masked(value).into_owned()));
        let masked_labels = has_password.then(|| shown.collect());
        Self { host, pid, user, labels, masked_labels }
    }
}

impl Leader {
    pub(crate) fn of(leader: election::Leader, since_unix_ms: Option<u64>) -> Self {
        let election::Leader { term, word, claimant, .. } = leader;
        Self {
            term,
            term_str: term.to_string(),
            masked_word: if_masked(&word),
            word,
            who: Person::of(&claimant),
            since_unix_ms,
        }
    }
}

impl Party {
    pub(crate) fn holding(holder: &Holder) -> Self {
        Self {
            slots: holder.slots.to_vec(),
            id: Some(id(holder)),
            fence: holder.fence.map(|fence| fence.get()),
            fence_str: holder.fence.map(|fence| fence.to_string()),
            since_unix_ms: holder.since_unix_ms,
            expires_in_ms: holder.expires_in.map(millis),
            ..Self::of(&holder.claimant, holder.mode)
        }
    }

    pub(crate) fn waiting(waiter: &Waiter) -> Self {
        Self { since_unix_ms: waiter.since_unix_ms, ..Self::of(&waiter.claimant, waiter.mode) }
    }

    fn of(claimant: &Claimant, mode: Mode) -> Self {
        let (mode, permits, of) = match mode {
            Mode::Exclusive => (How::Exclusive, None, None),
            Mode::Shared => (How::Shared, None, None),
            Mode::Permits { count, of } => (How::Permits, Some(count), Some(of)),
        };
        Self {
            who: Person::of(claimant),
            mode,
            permits,
            of,
            slots: Vec::new(),
            id: None,
            fence: None,
            fence_str: None,
            since_unix_ms: None,
            expires_in_ms: None,
        }
    }
}
