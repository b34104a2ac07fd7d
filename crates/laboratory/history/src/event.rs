//! The format: one event for each line. The same types serve for writing, where names are strings, and for checking,
//! where they are numbers.

use serde::{Deserialize, Serialize};

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event<N = String> {
    /// The time in nanoseconds, on one clock for the whole history, which never jumps.
    pub at: u64,
    /// The client, the resource or the observer of a store. Each has at most one operation at a time.
    pub by: N,
    /// What happened.
    #[serde(flatten)]
    pub what: What<N>,
}

/// What happened. Times and spans are in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum What<N = String> {
    /// A client sends a request to a store.
    Invoke {
        /// The kind of the request.
        verb: Verb,
        /// The name of the lock.
        lock: N,
        /// The grant. The client chooses its name before it asks, and never uses it twice.
        grant: N,
        /// How the client wants to hold the lock; alone if absent.
        #[serde(default, skip_serializing_if = "Holding::is_alone")]
        holding: Holding,
    },
    /// The client got the answer to its request.
    Ok {
        /// The answer.
        answer: Answer,
        /// The fence, if the answer is a grant.
        #[serde(default, deserialize_with = "crate::fence::read", skip_serializing_if = "Option::is_none")]
        fence: Option<u64>,
        /// With a grant or a renewal: how long the store keeps the lock for the client. Absent if leases do not expire.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<u64>,
        /// The moment from which the TTL counts: just before the request that the store answered. Absent if that is the
        /// time of this question; it is later if the client had to wait.
        #[serde(skip_serializing_if = "Option::is_none")]
        from: Option<u64>,
        /// Until when the client believes that it holds the lock. Absent if it believes so until it learns otherwise.
        #[serde(skip_serializing_if = "Option::is_none")]
        until: Option<u64>,
        /// With a grant of permits: their slots.
        #[serde(skip_serializing_if = "Option::is_none")]
        slots: Option<Box<[u32]>>,
    },
    /// The request failed and changed nothing in the store.
    Fail {
        /// `busy` if another client holds the lock; otherwise any text.
        why: N,
    },
    /// Nobody knows whether the store applied the request.
    Unknown {
        /// The reason, as text.
        why: N,
    },
    /// A client learned that it has lost a grant.
    Lost {
        /// The lost grant.
        grant: N,
        /// The reason, as text.
        why: N,
    },
    /// The client's process ended. It believes in none of its grants from now on.
    Died,
    /// An administrator made the store forget a grant, so the store need not keep it any longer.
    Freed {
        /// The removed grant.
        grant: N,
        /// How the administrator removed it, as text.
        why: N,
    },
    /// An observer read from the store who holds a lock.
    Sighting {
        /// The lock.
        lock: N,
        /// The holder's grant; absent when nobody held it.
        #[serde(skip_serializing_if = "Option::is_none")]
        grant: Option<N>,
        /// When the observer began to read. It saw the store at some moment between this and `at`.
        asked: u64,
    },
    /// A client read the resource's value.
    Read {
        /// The grant under which the client read.
        grant: N,
        /// The fence that the client sent.
        #[serde(default, deserialize_with = "crate::fence::read", skip_serializing_if = "Option::is_none")]
        fence: Option<u64>,
        /// The version that was read.
        version: u64,
        /// Whether the resource answered; false when it refused the fence.
        taken: bool,
    },
    /// A client wrote the resource's value.
    Write {
        /// The grant under which the client wrote.
        grant: N,
        /// The fence that the client sent.
        #[serde(default, deserialize_with = "crate::fence::read", skip_serializing_if = "Option::is_none")]
        fence: Option<u64>,
        /// The version that the writer had read.
        basis: u64,
        /// The version that the write makes.
        version: u64,
        /// Whether the resource accepted it; false when it refused the fence.
        taken: bool,
    },
    /// A fault was made, or ended.
    Fault {
        /// The name of the fault.
        fault: N,
        /// The client or server that the fault hit.
        target: N,
        /// Whether it begins or ends.
        phase: Phase,
        /// Whether it took effect. A fault that was not installed proves nothing.
        installed: bool,
    },
    /// From now on, a wall clock differs by this much from the true time.
    Clock {
        /// The client or server that has the clock.
        of: N,
        /// Milliseconds; negative when it is slow.
        offset_ms: i64,
    },
    /// A remark for people.
    Note {
        /// The remark.
        text: N,
    },
}

/// How a lock is held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Holding {
    /// By one client alone.
    #[default]
    Alone,
    /// By any number of readers.
    Shared,
    /// By holders of permits.
    Permits {
        /// The number of permits that the client holds.
        count: u32,
        /// The total number of permits.
        limit: u32,
    },
}

impl Holding {
    /// Whether the holder must be alone.
    pub fn is_alone(&self) -> bool {
        *self == Holding::Alone
    }
}

/// A request to a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    /// Take the lock.
    Acquire,
    /// Extend the lease.
    Renew,
    /// Become a reader, with no moment in which another client could write.
    Downgrade,
    /// Release the lock.
    Release,
    /// Ask whether the client still holds the lock.
    Check,
}

/// The answer of a store, or of the client itself to a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// The client holds the lock from now on.
    Granted,
    /// The client still holds the lock; after a downgrade, as a reader.
    Renewed,
    /// The client held the lock, and it is free now or passed on.
    Released,
    /// The store has no record of the grant.
    AlreadyExpired,
    /// Another client holds the lock.
    HeldByOther,
    /// To a check: the client holds the lock, as far as it knows.
    Held,
    /// To a check or a renewal: the client no longer holds the lock.
    NotHeld,
}

/// Whether something begins or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// It begins.
    Begin,
    /// It ends.
    End,
}

impl<N> Event<N> {
    /// Returns the same event with converted names.
    pub fn map<M>(self, mut name: impl FnMut(N) -> M) -> Event<M> {
        let by = name(self.by);
        Event { at: self.at, by, what: self.what.map(name) }
    }
}

impl<N> What<N> {
    /// A request for an exclusive lock.
    pub fn asks(verb: Verb, lock: N, grant: N) -> Self {
        What::Invoke { verb, lock, grant, holding: Holding::Alone }
    }

    /// An answer without a fence or times.
    pub fn says(answer: Answer) -> Self {
        What::Ok { answer, fence: None, ttl: None, from: None, until: None, slots: None }
    }

    /// Returns the same value with converted names.
    pub fn map<M>(self, mut name: impl FnMut(N) -> M) -> What<M> {
        match self {
            What::Invoke { verb, lock, grant, holding } => {
                What::Invoke { verb, lock: name(lock), grant: name(grant), holding }
            }
            What::Ok { answer, fence, ttl, from, until, slots } => What::Ok { answer, fence, ttl, from, until, slots },
            What::Fail { why } => What::Fail { why: name(why) },
            What::Unknown { why } => What::Unknown { why: name(why) },
            What::Lost { grant, why } => What::Lost { grant: name(grant), why: name(why) },
            What::Died => What::Died,
            What::Freed { grant, why } => What::Freed { grant: name(grant), why: name(why) },
            What::Sighting { lock, grant, asked } => {
                What::Sighting { lock: name(lock), grant: grant.map(&mut name), asked }
            }
            What::Read { grant, fence, version, taken } => What::Read { grant: name(grant), fence, version, taken },
            What::Write { grant, fence, basis, version, taken } => {
                What::Write { grant: name(grant), fence, basis, version, taken }
            }
            What::Fault { fault, target, phase, installed } => {
                What::Fault { fault: name(fault), target: name(target), phase, installed }
            }
            What::Clock { of, offset_ms } => What::Clock { of: name(of), offset_ms },
            What::Note { text } => What::Note { text: name(text) },
        }
    }
}
