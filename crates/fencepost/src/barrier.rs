//! Latches and barriers, which make processes wait for each other.
//!
//! A [`Latch`] opens once and stays open, so use it to wait until a number of things have happened. A [`Barrier`]
//! closes again each time it has opened, so use it to keep a group of workers in step.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! use fencepost::{Locks, Wait};
//!
//! let locks = Locks::open("memory:barrier").await?;
//! let started = locks.latch("started", 2)?;
//! started.arrive("web").await?;
//! assert_eq!(started.arrive("worker").await?, 0, "nobody is missing");
//! started.opened(Wait::Forever).await?;
//!
//! let round = locks.barrier("round", 2)?;
//! let (one, two) = tokio::join!(round.wait(Wait::Forever), round.wait(Wait::Forever));
//! assert_ne!(one?.into_result()?, two?.into_result()?, "one of them came last");
//! # Ok(())
//! # }
//! ```

// # Design
//
// **Arrivals at a latch have names.** Rejected: the usual counter, because after a crash or an unknown outcome a
// client cannot know whether to count down again.
//
// **A barrier's cell holds the random names of the waiting parties.** The last party to arrive empties that set, and
// each of the others continues once its own name is gone. Rejected: waiting for a round number to change, since that
// number would start again if the barrier were removed and created anew.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use fencepost_core::{
    clock,
    error::{Error, ErrorKind, Operation, Retry},
    invisible,
    limits::Wait,
    mutex::Mutex,
    name::LockName,
    owner::Owner,
    per_lock::PerLock,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    cell::{Cell, Edit},
    client::{Client, cleaner::PendingWork},
};

/// The maximum number of parties of a latch or a barrier. There is a limit because the store keeps each one's name.
pub const MAX_PARTIES: u32 = 2_000;

/// The maximum length of a party's name, in bytes.
pub const MAX_PARTY_BYTES: usize = 100;

/// How long a party tries to leave a barrier while the store is unreachable.
const LEAVING_LASTS: Duration = Duration::from_secs(600);

/// A gate that opens once the expected number of parties have arrived, and then stays open.
///
/// Use it to wait until several processes have each finished a step, such as every region's import. The processes that
/// wait need not be the ones that arrive. Created by [`Locks::latch`](crate::Locks::latch), and the [module](self) has
/// an example.
///
/// Each party arrives under a name, and a name counts only once, so it is safe to arrive again after a crash or an
/// error.
#[derive(Clone, Debug)]
pub struct Latch {
    cell: Cell<Arrivals>,
    parties: u32,
}

/// The value in a latch's cell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Arrivals {
    parties: u32,
    arrived: BTreeSet<String>,
}

impl Arrivals {
    fn missing(&self) -> u32 {
        self.parties.saturating_sub(u32::try_from(self.arrived.len()).unwrap_or(u32::MAX))
    }
}

impl Latch {
    pub(crate) fn new(client: Arc<Client>, name: &str, parties: u32) -> Result<Self, Error> {
        let cell = Cell::new(client, "latch", &LockName::new(name)?)?;
        checked_parties(parties)?;
        Ok(Self { cell, parties })
    }

    /// Makes the store remove the latch this long after the last arrival. Otherwise it stays until you
    /// [`remove`](Latch::remove) it.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the duration is outside the limits of a [`Ttl`](crate::Ttl).
    pub fn expiring(self, after: Duration) -> Result<Self, Error> {
        Ok(Self { cell: self.cell.expiring(after)?, ..self })
    }

    /// Records that `party` has arrived, and returns how many parties are still missing. It does not wait for them.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Mismatch`] if the latch is in use with a different number of parties, or with
    /// [`ErrorKind::InvalidInput`] if the party's name is empty or longer than [`MAX_PARTY_BYTES`]. Other errors are
    /// the same as for [`Cell::update`](crate::cell::Cell::update). It is safe to arrive again after any error.
    ///
    /// # Cancel safety
    /// If you drop the future, the party may or may not have arrived. It is safe to arrive again.
    pub async fn arrive(&self, party: &str) -> Result<u32, Error> {
        checked_party(party)?;
        let mut outcome = Ok(0);
        let update = self.cell.update(|found| {
            let mut arrivals = found.unwrap_or_else(|| Arrivals { parties: self.parties, ..Arrivals::default() });
            if arrivals.parties != self.parties {
                outcome = Err(other_number(arrivals.parties));
                return Edit::Leave;
            }
            let new = arrivals.missing() > 0 && arrivals.arrived.insert(party.to_owned());
            outcome = Ok(arrivals.missing());
            if new { Edit::Write(arrivals) } else { Edit::Leave }
        });
        update.await?.settled("it")?;
        outcome
    }

    /// Returns how many parties have not arrived yet, without waiting for them.
    ///
    /// # Errors
    /// The same as for [`opened`](Self::opened), except that this call has no wait timeout.
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn missing(&self) -> Result<u32, Error> {
        self.missing_in(self.cell.read().await?.as_ref())
    }

    fn missing_in(&self, arrivals: Option<&Arrivals>) -> Result<u32, Error> {
        match arrivals {
            Some(arrivals) if arrivals.parties != self.parties => Err(other_number(arrivals.parties)),
            Some(arrivals) => Ok(arrivals.missing()),
            None => Ok(self.parties),
        }
    }

    /// Waits until the latch is open, for at most the time that `wait` allows.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::TimedOut`] if the wait timeout expired first, or with [`ErrorKind::Mismatch`] if the
    /// latch is in use with another number of parties. Other errors are the same as for
    /// [`Cell::read`](crate::cell::Cell::read).
    ///
    /// # Cancel safety
    /// This call is cancel safe.
    pub async fn opened(&self, wait: impl Into<Wait>) -> Result<(), Error> {
        if self.opens_within(wait.into()).await? { Ok(()) } else { Err(timed_out("latch")) }
    }

    async fn opens_within(&self, wait: Wait) -> Result<bool, Error> {
        let is_open = |arrivals: Option<&Arrivals>| Ok(self.missing_in(arrivals)? == 0);
        let Wait::AtMost(span) = wait else { return until(&self.cell, wait, is_open).await };
        // The wait timeout does not end the first read, since only an answer shows that parties are missing (C2).
        let started = self.cell.clock().now();
        if is_open(self.cell.patient_for(span).read().await?.as_ref())? {
            return Ok(true);
        }
        let left = wait.left_after(self.cell.clock().now().since(started));
        if left == Wait::Once {
            return Ok(false);
        }
        let has_opened = until(&self.cell, left, is_open).await?;
        // It reads once more, since the latch may have opened while this client was cut off.
        Ok(has_opened || is_open(self.cell.patient_for(Duration::ZERO).read().await?.as_ref())?)
    }

    /// Removes the latch from the store, which closes it again and forgets all arrivals.
    ///
    /// # Errors
    /// The same as for [`Cell::update`](crate::cell::Cell::update).
    ///
    /// # Cancel safety
    /// If you drop the future, the latch may or may not have been removed.
    pub async fn remove(&self) -> Result<(), Error> {
        self.cell.update(|_| Edit::Remove).await?.settled("it")
    }
}

/// A meeting point that holds each party back until the expected number are waiting, and then lets them all continue.
///
/// It then closes again for the next round, so use it for workers that must all finish one phase before any of them
/// starts the next. Created by [`Locks::barrier`](crate::Locks::barrier), and the [module](self) has an example.
///
/// A party stops counting when its wait timeout expires or its future is dropped. However, a process that dies while it
/// waits keeps counting until the barrier is [removed](Barrier::remove) or expires, so the barrier can open without it.
/// The same goes for a party that gives up but cannot tell the store, because the store refuses the change or stays
/// unreachable for ten minutes.
#[derive(Clone, Debug)]
pub struct Barrier {
    cell: Cell<Round>,
    parties: u32,
}

/// The value in a barrier's cell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Round {
    parties: u32,
    waiting: BTreeSet<String>,
}

/// How a call to [`Barrier::wait`] ended. A timeout is returned inside `Ok`, so check this before you continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the barrier may still be closed: match on this, or call `into_result`"]
pub enum Passage {
    /// The barrier opened, so you can continue.
    Open {
        /// Whether this party was the last to arrive, which is true for one party in each round.
        last: bool,
    },
    /// The wait timeout expired first, and this party no longer counts.
    TimedOut,
}

impl Passage {
    /// Returns whether this party was the last to arrive, and turns a timeout into an error.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::TimedOut`] if the barrier has not opened.
    pub fn into_result(self) -> Result<bool, Error> {
        match self {
            Passage::Open { last } => Ok(last),
            Passage::TimedOut => Err(timed_out("barrier")),
        }
    }
}

/// For each barrier, the parties of a client that have stopped waiting, and that the store may still count.
#[derive(Default)]
struct LeavingParties(PerLock<Mutex<Vec<String>>>);

impl Barrier {
    pub(crate) fn new(client: Arc<Client>, name: &str, parties: u32) -> Result<Self, Error> {
        let cell = Cell::new(client, "barrier", &LockName::new(name)?)?;
        checked_parties(parties)?;
        Ok(Self { cell, parties })
    }

    /// Makes the store remove the barrier this long after its last change, so that an abandoned one does not stay
    /// forever.
    ///
    /// Waiting parties keep the barrier from expiring. But if none of them can reach the store for half of this time,
    /// it can still expire, and they then continue as if it had opened.
    ///
    /// Give all parties the same value. Each one applies its own when it arrives or leaves, so a party with a longer
    /// time, or with none, would refresh the barrier too late.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidInput`] if the duration is outside the limits of a [`Ttl`](crate::Ttl).
    pub fn expiring(self, after: Duration) -> Result<Self, Error> {
        Ok(Self { cell: self.cell.expiring(after)?, ..self })
    }

    /// Arrives at the barrier and waits until it opens, for at most the time that `wait` allows.
    ///
    /// **This returns `Ok` even after a timeout**, so match on the [`Passage`] or call
    /// [`into_result`](Passage::into_result).
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Mismatch`] if the parties that are already waiting expect a different number. Other
    /// errors are the same as for [`Cell::update`](crate::cell::Cell::update). After an error, this party leaves the
    /// barrier in the background. If the outcome is unknown, it may have been counted, so the barrier may have opened
    /// for the others.
    ///
    /// # Cancel safety
    /// If you drop the future, this party leaves the barrier in the background.
    pub async fn wait(&self, wait: Wait) -> Result<Passage, Error> {
        let started = self.cell.clock().now();
        // The guard exists before the first update, which may add the party even if this future is dropped meanwhile.
        let mut waiter = WaitingParty {
            barrier: self.clone(),
            party: Owner::random()?.to_string(),
            stage: Stage::Joining,
            _pending: self.cell.pending(),
        };
        let mut is_last = Ok(false);
        let leaving = self.leaving();

        let update = self.cell.update(|found| {
            let mut round = found.unwrap_or_else(|| self.new_round());
            // A caller that gave up and comes again must not count twice, so remove the parties that are still leaving.
            leaving.lock().iter().for_each(|party| _ = round.waiting.remove(party));
            if round.parties != self.parties && !round.waiting.is_empty() {
                is_last = Err(other_number(round.parties));
                return Edit::Leave;
            }

            round.parties = self.parties;
            round.waiting.insert(waiter.party.clone());
            let all = round.waiting.len() >= self.parties as usize;
            if all {
                round.waiting.clear();
            }
            is_last = Ok(all);
            Edit::Write(round)
        });

        update.await?.settled("it")?;
        drop(leaving);
        waiter.stage = Stage::Waiting;
        if is_last? {
            waiter.stage = Stage::Left;
            return Ok(Passage::Open { last: true });
        }

        let waits = |round: &Round| round.waiting.contains(&waiter.party);
        let left = wait.left_after(self.cell.clock().now().since(started));
        let open = tokio::select! {
            biased;
            open = until(&self.cell, left, |round| Ok(!round.is_some_and(waits))) => open,
            Err(error) = self.keep_round() => Err(error),
        };

        // The party counts, so the barrier can open with it whatever has failed.
        let open = open.map_err(Error::outcome_unknown)?;
        // The barrier can open before this party has left.
        let timed_out = !open && self.leave(&waiter.party, Stage::Waiting).await.map_err(Error::outcome_unknown)?;
        waiter.stage = Stage::Left;
        Ok(if timed_out { Passage::TimedOut } else { Passage::Open { last: false } })
    }

    /// Removes the barrier from the store, which lets all waiting parties continue.
    ///
    /// # Errors
    /// The same as for [`Cell::update`](crate::cell::Cell::update).
    ///
    /// # Cancel safety
    /// If you drop the future, the barrier may or may not have been removed.
    pub async fn remove(&self) -> Result<(), Error> {
        self.cell.update(|_| Edit::Remove).await?.settled("it")
    }

    fn leaving(&self) -> Arc<Mutex<Vec<String>>> {
        self.cell.raw.client.shared::<LeavingParties>().0.get(&self.cell.raw.key)
    }

    /// Keeps the cell from expiring, which would let all parties go on. This party writes the round again only if
    /// nobody has written it since its previous look, so one party's write serves all.
    async fn keep_round(&self) -> Result<Infallible, Error> {
        let Some(lasts) = self.cell.lasts() else { return std::future::pending().await };
        let mut previous_version = None;
        loop {
            let found = self.cell.fetch().await?;
            let version = found.seen.version();
            let unchanged = found.value.as_ref().filter(|_| version == previous_version);
            previous_version = version;
            if let Some(round) = unchanged {
                match self.cell.write(&found, round).await {
                    Ok(written) => previous_version = written.map_or_else(|newer| newer.seen.version(), Some),
                    Err(error) if self.cell.fetch().await?.seen.version() == version => return Err(error),
                    Err(_) => {} // only the answer was lost, or another party has written
                }
            }
            clock::sleep(self.cell.clock(), lasts / 4).await;
        }
    }

    fn new_round(&self) -> Round {
        Round { parties: self.parties, waiting: BTreeSet::new() }
    }

    /// Stops waiting. `false` if the barrier has opened before that.
    async fn leave(&self, party: &str, stage: Stage) -> Result<bool, Error> {
        let mut waited = false;
        let left = self.cell.update(|found| {
            let mut round = found.unwrap_or_else(|| self.new_round());
            waited = round.waiting.remove(party);
            // The change that adds a joining party may still be on its way. Writing the round anyway changes its
            // version, which makes that late change fail (C1).
            if waited || stage == Stage::Joining { Edit::Write(round) } else { Edit::Leave }
        });
        left.await?.settled("it")?;
        Ok(waited)
    }
}

/// A party that waits at a barrier. When dropped, it stops waiting in the background.
struct WaitingParty {
    barrier: Barrier,
    party: String,
    stage: Stage,
    /// Makes a client that closes wait until the party has left.
    _pending: PendingWork,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The store has not answered the change that adds the party.
    Joining,
    Waiting,
    Left,
}

impl Drop for WaitingParty {
    fn drop(&mut self) {
        if self.stage != Stage::Left {
            let barrier = Barrier { cell: self.barrier.cell.while_closing(), ..self.barrier };
            let party = std::mem::take(&mut self.party);
            let stage = self.stage;
            let leaving = barrier.leaving();
            leaving.lock().push(party.clone());
            self.barrier.cell.in_background(async move {
                let until = barrier.cell.clock().now().after(LEAVING_LASTS);
                while let Err(error) = barrier.leave(&party, stage).await {
                    tracing::warn!(%error, "a party could not leave the barrier, which still counts it");
                    if error.retry() != Retry::Later || barrier.cell.clock().now() >= until {
                        break;
                    }
                }
                drop(leaving);
            });
        }
    }
}

/// Waits until `open` returns `true` for the value. `false` if the wait timeout expired first.
async fn until<T: Serialize + DeserializeOwned>(
    cell: &Cell<T>,
    wait: Wait,
    open: impl Fn(Option<&T>) -> Result<bool, Error>,
) -> Result<bool, Error> {
    let opened = async {
        loop {
            let found = cell.fetch().await?;
            if open(found.value.as_ref())? {
                return Ok(true);
            }
            if wait == Wait::Once {
                return Ok(false);
            }
            cell.changed_since(found.seen.version()).await?;
        }
    };

    match wait {
        Wait::AtMost(limit) => clock::within(cell.clock(), limit, opened).await.unwrap_or(Ok(false)),
        Wait::Once | Wait::Forever => opened.await,
    }
}

fn checked_parties(parties: u32) -> Result<(), Error> {
    if (1..=MAX_PARTIES).contains(&parties) {
        return Ok(());
    }
    let message = format!("the number of parties is {parties}, but must be 1 to {MAX_PARTIES}");
    Err(Error::new(ErrorKind::InvalidInput, Operation::Update, message).not_applied())
}

fn checked_party(party: &str) -> Result<(), Error> {
    let message = match invisible::end_of(party) {
        // Two names that look the same would count as two parties.
        Some(end) => format!("the name of a party {end}"),
        None if (1..=MAX_PARTY_BYTES).contains(&party.len()) => return Ok(()),
        None => format!("the name of a party has {} bytes, but must have 1 to {MAX_PARTY_BYTES}", party.len()),
    };
    Err(Error::new(ErrorKind::InvalidInput, Operation::Update, message).not_applied())
}

fn other_number(parties: u32) -> Error {
    let message = format!("the name is in use with {parties} parties");
    Error::new(ErrorKind::Mismatch, Operation::Update, message)
        .not_applied()
        .advise("use the same number or another name, or remove the old one first")
}

fn timed_out(what: &str) -> Error {
    let message = format!("the {what} is still closed after the wait timeout, since parties are missing");
    Error::new(ErrorKind::TimedOut, Operation::Wait, message).not_applied()
}
