//! One client: the state that all operations of a store share.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Once},
    time::Duration,
};

use fencepost_core::{
    backoff::Backoff,
    cells::Cell,
    claim::{Claim, Holding, LockState},
    claim_path::PathChoice,
    clock::{Clock, Moment, Sent},
    error::{Error, Operation},
    exchange::{Delivery, Trail},
    mutex::Mutex,
    name::{LockName, Namespace},
    owner::Owner,
    particulars::Particulars,
    per_lock::PerLock,
    record::{Lines, Record, Records, records::Seen},
    store::{BoxFuture, Losses},
    task::Home,
};

use crate::{
    config::MysqlConfig,
    connection::Connection,
    crowd::Entry,
    failure::{self, FENCE_ADVICE, Failure, STORE, unless_conflict},
    gate::Gate,
    holders::Holders,
    known_rows::{self, KnownRows},
    liveness_lock::LivenessLock,
    prepared::Statement,
    reads::Reads,
    receipt::{Answer, column},
    signal_lock::{Signal, SignalLock},
    statements::{self, Version},
    templates,
    waiters::Waiters,
};

/// The most liveness locks in one query.
const CHUNK: usize = 250;
/// How often a waiter sends a change that gives way, and the first and the longest pause after it.
const LATE_TRIES: u32 = 5;
const LATE_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// How much of its row a record has.
pub(crate) enum Extent {
    Whole,
    /// Of the queue, it has only [the front](statements::replace_front), which ends at this byte of the column
    /// `others`.
    Front {
        end: usize,
    },
    /// It has only a [summary](crate::holders) of these holders.
    Summary(Holders),
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) connection: Connection,
    pub(crate) namespace: Namespace,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) choice: PathChoice,
    pub(crate) details: Particulars,
    pub(crate) waiters: Waiters,
    /// Starts the task of `watcher.rs`.
    pub(crate) watcher: Once,
    pub(crate) home: Home,
    pub(crate) losses: Losses,
    /// The grants of `mode=session` with their liveness locks; `None` after the loss was reported.
    pub(crate) session_grants: Mutex<HashMap<(Owner, LockName), Option<LivenessLock>>>,
    /// The last answer of `table_lock.rs`: until when it counts, and whether the table was locked.
    pub(crate) table_lock: tokio::sync::Mutex<(Moment, bool)>,
    /// The steps of all listings.
    pub(crate) listings: Lines,
    pub(crate) gates: PerLock<Gate<Entry>>,
    /// Locked during a peek. Peeks pass other statements, so many at a time would hold up the renewals.
    pub(crate) peeking: tokio::sync::Mutex<()>,
    pub(crate) known_rows: KnownRows,
    pub(crate) cell_reads: Reads<Cell>,
    pub(crate) lock_reads: Reads<Arc<LockState>>,
    pub(crate) primary_checks: Reads<bool>,
    arrivals: Lines,
    changes: Lines,
    /// The changes that have met a conflict.
    lines: Lines,
}

impl Client {
    pub(crate) fn new(config: &MysqlConfig, namespace: &Namespace, clock: Arc<dyn Clock>) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self {
            connection: Connection::new(config, clock.clone())?,
            namespace: namespace.clone(),
            waiters: Waiters::new(clock.clone()),
            clock,
            choice: PathChoice::of_new_client(),
            details: Particulars::default(),
            watcher: Once::new(),
            home: Home::here(),
            losses: Losses::default(),
            session_grants: Mutex::default(),
            table_lock: tokio::sync::Mutex::default(),
            listings: Lines::default(),
            gates: PerLock::default(),
            peeking: tokio::sync::Mutex::default(),
            known_rows: KnownRows::default(),
            cell_reads: Reads::default(),
            lock_reads: Reads::default(),
            primary_checks: Reads::default(),
            arrivals: Lines::default(),
            changes: Lines::default(),
            lines: Lines::default(),
        }))
    }

    /// Sends a change that must not be applied twice. `None` if its condition is not met.
    pub(crate) async fn change_once(&self, statement: impl Into<Statement>) -> Result<Option<Answer>, Failure> {
        self.change(statement, Delivery::Once, &Trail::default()).await
    }

    /// Sends a change. `None` if its condition is not met.
    pub(crate) async fn change(
        &self,
        statement: impl Into<Statement>,
        delivery: Delivery,
        trail: &Trail,
    ) -> Result<Option<Answer>, Failure> {
        let answer = unless_conflict(self.connection.send(statement, delivery, trail).await)?;
        Ok(answer.filter(|answer| answer.changed > 0))
    }

    /// Sends a change with [`UNLESS_LATE`](crate::receipt::UNLESS_LATE), and again after a pause if it has given way.
    /// False if its condition is not met.
    pub(crate) async fn change_as_waiter(
        &self,
        statement: Statement,
        delivery: Delivery,
        trail: &Trail,
    ) -> Result<bool, Failure> {
        let mut backoff = Backoff::new(LATE_PAUSES.0, LATE_PAUSES.1);
        for _ in 0..LATE_TRIES {
            let answer = self.connection.send(statement.clone(), delivery, trail).await;
            let answer = unless_conflict(answer)?.unwrap_or_default();
            if !answer.was_late() {
                return Ok(answer.changed > 0);
            }
            tokio::time::sleep(backoff.pause()).await; // in real time, as the server works
        }
        Err(trail.conclude(failure::crowded()))
    }

    /// Replaces the row that was `seen`. `None` if it has changed since.
    pub(crate) async fn write(
        &self,
        name: &LockName,
        seen: &Seen<Version>,
        version: Option<Version>,
        next: &Record,
        extent: Extent,
        trail: &Trail,
    ) -> Result<Option<Version>, Error> {
        let versions = seen.version.zip(version).map(<[Version; 2]>::from);
        let write = |others: &str| statements::write(&self.namespace, name, versions, next, others);
        let others = match &extent {
            Extent::Summary(holders) => Some(holders.to_json()),
            Extent::Whole | Extent::Front { .. } => statements::others_of(next),
        };
        let known = self.known_rows.get(name);
        let is_known = versions.is_some_and(|[found, _]| found.number == known.version);
        let statement = match (&others, &extent) {
            (None, _) => write("NULL"),
            (Some(front), Extent::Front { end }) => write(&statements::replace_front(front, *end)),
            (Some(others), _) => match is_known.then(|| known.edit_to(others)).flatten() {
                Some(edit) => format!("{} AND CRC32(others) = {}", write(&edit), known.checksum),
                None => write(&statements::bytes(others)),
            },
        };

        let written = self.change(statement, Delivery::Once, trail).await;
        if written.map_err(|failure| failure.error(Operation::Claim, Some(name)))?.is_none() {
            return Ok(None);
        }
        if let (Some(version), Extent::Whole | Extent::Summary(_)) = (version, &extent)
            && let Some(copy) = self.known_rows.remember(name, version.number, &others.unwrap_or_default())
            && let Extent::Summary(holders) = extent
        {
            copy.set_holders(holders);
        }
        Ok(Some(version.unwrap_or_default()))
    }

    /// Adds to a record what its row does not show: the time since the read began, and the sessions that have ended.
    pub(crate) async fn up_to_date(&self, mut seen: Seen<Version>) -> Result<Seen<Version>, Failure> {
        // The time is that of the statement's start, and the row can be newer. Its lease must not seem too long (T1).
        seen.now = seen.now.or_later_by(self.clock.now().since(seen.sent.moment()));
        self.expire_ended(vec![&mut seen.record]).await.map(|()| seen)
    }

    /// Does `work` after that of the client's other tasks at this lock. They would conflict, and each would keep a copy
    /// of the record meanwhile.
    pub(crate) async fn in_line<T>(&self, name: &LockName, work: BoxFuture<'_, Result<T, Error>>) -> Result<T, Error> {
        self.changes.in_turn(name, &*self.clock, work).await
    }

    /// As [`in_line`](Self::in_line), for a claim that arrives or gives up. Only one of them is in that line at a time,
    /// so a thousand do not delay a hand-over, or the client's other locks.
    pub(crate) async fn in_last_line<T>(
        &self,
        name: &LockName,
        work: BoxFuture<'_, Result<T, Error>>,
    ) -> Result<T, Error> {
        self.arrivals.in_turn(name, &*self.clock, self.in_line(name, work)).await
    }

    /// Whether the client's requests for this lock need more than the statement for a free lock.
    pub(crate) fn is_contending(&self, name: &LockName) -> bool {
        self.changes.is_used(name) || self.gates.find(name).is_some_and(|gate| gate.is_closed())
    }

    /// Acquires or releases a signal lock in the background, unless the change of the row has done so.
    pub(crate) fn signal(&self, signal: Signal) {
        let Some(session) = self.connection.current() else { return };
        let eviction = session.signal_locks.eviction(self.clock.now());
        if eviction.is_some() || session.signal_locks.allows(signal) {
            // Queued at once, so that a release cannot overtake its acquisition.
            for signal in eviction.into_iter().chain([signal]) {
                session.post(templates::signal(signal).into());
            }
        }
    }

    /// Wakes the waiters behind a claim, in this client and in others.
    pub(crate) fn wake_behind(&self, holding: &Holding) {
        self.waiters.wake_behind(holding.name(), &holding.owner);
        self.signal(Signal::Release(SignalLock::of(holding)));
    }

    /// Whether the signal lock is that of a claim of this client.
    pub(crate) fn holds_signal(&self, lock: SignalLock) -> bool {
        self.connection.current().is_some_and(|session| session.signal_locks.contains(lock))
    }

    /// Whether this client got the grant with `mode=session`.
    pub(crate) fn got_in_session(&self, claim: &Claim) -> bool {
        self.session_grants.lock().contains_key(&(*claim.owner(), claim.name().clone()))
    }

    /// Whether this client got the grant in a session that has ended since.
    pub(crate) fn has_lost_session(&self, claim: &Claim) -> bool {
        let grants = self.session_grants.lock();
        let liveness = grants.get(&(*claim.owner(), claim.name().clone()));
        liveness.is_some_and(|liveness| liveness.is_none() || *liveness != self.connection.liveness())
    }

    /// Returns the liveness locks whose sessions have ended. Sends nothing unless one is of another connection.
    pub(crate) async fn ended(&self, liveness_locks: HashSet<LivenessLock>) -> Result<HashSet<LivenessLock>, Failure> {
        let others: Vec<_> =
            liveness_locks.into_iter().filter(|liveness| Some(*liveness) != self.connection.liveness()).collect();
        let mut ended = HashSet::new();
        for some in others.chunks(CHUNK) {
            let rows = self.connection.call(statements::read_liveness_locks(some)).await?.rows;
            let row = rows.first().ok_or_else(failure::unexpected_answer)?;
            for (place, liveness) in some.iter().enumerate() {
                ended.extend(column::<bool>(row, place)?.then_some(*liveness));
            }
        }
        Ok(ended)
    }

    /// Marks the holders and waiters whose sessions have ended as expired. The rules of the record then remove them.
    pub(crate) async fn expire_ended(&self, records: Vec<&mut Record>) -> Result<(), Failure> {
        let mut ends = Vec::new();
        for Record { holders, waiters, .. } in records {
            ends.extend(
                holders.iter_mut().filter_map(|hold| Some((LivenessLock::of(&hold.claimant)?, &mut hold.expires))),
            );
            ends.extend(
                waiters.iter_mut().filter_map(|place| Some((LivenessLock::of(&place.claimant)?, &mut place.lasts))),
            );
        }
        let ended = self.ended(ends.iter().map(|(liveness, _)| *liveness).collect()).await?;
        ends.into_iter().filter(|(liveness, _)| ended.contains(liveness)).for_each(|(_, end)| *end = 0);
        Ok(())
    }

    /// Ends the connection and the background work.
    pub(crate) fn close(&self) {
        // The connection first: a waiter that wakes must find it closed.
        self.connection.close();
        self.waiters.close();
    }
}

impl Records for Client {
    type Version = Version;

    const STORE: &'static str = STORE;
    const FENCE_ADVICE: &'static str = FENCE_ADVICE;

    async fn read(&self, name: &LockName) -> Result<Seen<Version>, Error> {
        let read = async {
            let sent = Sent::now(&*self.clock);
            let known = self.known_rows.get(name);
            let others = known_rows::unless_known(&known.version.to_string(), &known.checksum.to_string());
            let mut row = self.connection.call(statements::read(&self.namespace, name, &others)).await?.only_row()?;
            self.known_rows.complete(name, known, &mut row);
            self.up_to_date(statements::seen(&row, sent)?).await
        };
        read.await.map_err(|failure| failure.error(Operation::Claim, Some(name)))
    }

    async fn replace(&self, name: &LockName, seen: &Seen<Version>, next: &Record) -> Result<Option<Version>, Error> {
        let version = seen.version.map(|found| found.after(&seen.record, next));
        self.write(name, seen, version, next, Extent::Whole, &Trail::default()).await
    }

    fn lines(&self) -> &Lines {
        &self.lines
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }
}
