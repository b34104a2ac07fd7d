//! What a listing shows of a lock, and of the group of the same name: as JSON and as a table. Never the owner token.

use std::{collections::BTreeMap, fmt, time::Duration};

use fencepost::{
    claim::{Holder, LockState, Mode, Waiter},
    members::{Group, GroupMember},
};
use serde::Serialize;

use super::{person::Person, runs::Run};
use crate::output::{display, exit, store_used::StoreUsed};

/// The lock and the group that have the same name.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Lock<'a> {
    /// The name of the lock.
    name: &'a str,
    /// Its holders.
    holders: Vec<Party<'a>>,
    /// Its waiters, in the order of their queue where the store has one.
    waiters: Vec<Party<'a>>,
    /// The members of the group with the same name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<Member<'a>>,
    /// `who` only: the last recorded run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_run: Option<Run<'a>>,
    /// `who` only: the store, and where its URL came from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) store_used: Option<StoreUsed>,
}

/// A member of a group.
#[derive(Debug, Serialize)]
struct Member<'a> {
    /// The member's identifier.
    id: &'a str,
    #[serde(flatten)]
    who: Person<'a>,
    /// The group drops the member after this time without a heartbeat.
    ttl_ms: u128,
}

/// A holder or waiter.
#[derive(Debug, Serialize)]
pub(crate) struct Party<'a> {
    #[serde(flatten)]
    pub(crate) who: Person<'a>,
    #[serde(flatten)]
    how: How<'a>,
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
#[derive(Debug, Serialize)]
#[serde(tag = "mode", rename_all = "snake_case")]
enum How<'a> {
    Exclusive,
    Shared,
    Permits {
        /// With `permits`: how many permits it holds or wants.
        permits: u32,
        /// With `permits`: how many permits the semaphore has.
        of: u32,
        /// With `permits`: the numbers of the permits that it holds, from 0.
        #[serde(skip_serializing_if = "<[u32]>::is_empty")]
        slots: &'a [u32],
    },
}

impl<'a> Lock<'a> {
    /// All names of a store, sorted.
    pub(crate) fn all(states: &'a [LockState], groups: &'a [Group]) -> Vec<Self> {
        let mut all: BTreeMap<&str, Self> = BTreeMap::new();
        for state in states {
            all.insert(state.name.as_str(), Self::of(state, &[]));
        }
        for Group { name, members } in groups {
            let lock = all.entry(name).or_insert_with(|| Self { name, ..Self::default() });
            lock.members = members.iter().map(Member::of).collect();
        }
        all.into_values().collect()
    }

    pub(crate) fn of(state: &'a LockState, members: &'a [GroupMember]) -> Self {
        Self {
            name: state.name.as_str(),
            holders: state.holders.iter().map(Party::holding).collect(),
            waiters: state.waiters.iter().map(Party::waiting).collect(),
            members: members.iter().map(Member::of).collect(),
            last_run: None,
            store_used: None,
        }
    }

    pub(crate) fn is_free(&self) -> bool {
        self.holders.is_empty() && self.waiters.is_empty() && self.members.is_empty()
    }
}

impl<'a> Member<'a> {
    fn of(member: &'a GroupMember) -> Self {
        Self { id: &member.id, who: Person::of(&member.claimant), ttl_ms: member.ttl.as_millis() }
    }
}

impl<'a> Party<'a> {
    pub(crate) fn holding(holder: &'a Holder) -> Self {
        Self {
            who: Person::of(&holder.claimant),
            how: How::of(holder.mode, &holder.slots),
            fence: holder.fence.map(|fence| fence.get()),
            fence_str: holder.fence.map(|fence| fence.to_string()),
            since_unix_ms: holder.since_unix_ms,
            expires_in_ms: holder.expires_in.map(exit::millis),
        }
    }

    pub(crate) fn waiting(waiter: &'a Waiter) -> Self {
        Self {
            who: Person::of(&waiter.claimant),
            how: How::of(waiter.mode, &[]),
            fence: None,
            fence_str: None,
            since_unix_ms: waiter.since_unix_ms,
            expires_in_ms: None,
        }
    }
}

impl<'a> How<'a> {
    fn of(mode: Mode, slots: &'a [u32]) -> Self {
        match mode {
            Mode::Exclusive => How::Exclusive,
            Mode::Shared => How::Shared,
            Mode::Permits { count, of } => How::Permits { permits: count, of, slots },
        }
    }
}

impl fmt::Display for How<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            How::Exclusive => f.write_str("exclusive"),
            How::Shared => f.write_str("shared"),
            How::Permits { permits, of, slots: [] } => write!(f, "{permits} of {of}"),
            How::Permits { permits, of, slots } => {
                let slots: Vec<_> = slots.iter().map(u32::to_string).collect();
                write!(f, "{permits} of {of}: {}", slots.join(","))
            }
        }
    }
}

/// One line for each holder, waiter and member.
pub(crate) fn table(all: &[Lock<'_>]) -> String {
    let dash = || "-".to_owned();
    let mut rows = vec![["LOCK", "STATE", "MODE", "FENCE", "FOR", "EXPIRES IN", "WHO"].map(str::to_owned)];
    for lock in all {
        let name = display::harmless(lock.name);
        let holders = lock.holders.iter().map(|holder| ("held", holder));
        for (state, party) in holders.chain(lock.waiters.iter().map(|waiter| ("waiting", waiter))) {
            rows.push([
                name.clone(),
                state.into(),
                party.how.to_string(),
                party.fence.map_or_else(dash, |fence| fence.to_string()),
                party.since_unix_ms.map_or_else(dash, display::age),
                party.expires_in_ms.map_or_else(dash, |left| display::span(Duration::from_millis(left))),
                party.who.to_string(),
            ]);
        }

        for member in &lock.members {
            rows.push([
                name.clone(),
                "member".into(),
                display::harmless(member.id),
                dash(),
                dash(),
                dash(),
                member.who.to_string(),
            ]);
        }
    }

    display::aligned(&rows)
}
