//! Reads and changes the row of a lock without moving its whole queue, or [handling all its holders](crate::holders).
//!
//! # Design
//!
//! **Of a long queue, a client reads the front and the places around its own.** The rules of the record need no more to
//! pass a lock on. So the traffic of a queue grows with its length, and not with the square of it. Rejected: a row for
//! each waiter, which older clients would not see.
//!
//! **The server cuts and joins bytes.** The row's version proves that they are those which the client has read.
//! Rejected: the functions for JSON, each of which parses the whole queue, and some once for each element.
//!
//! **A change that reaches beyond the front counts as a conflict,** and the next try reads more. After a missed
//! offer, the client reads the whole queue, since the other waiters of that process can be anywhere in it.

use std::sync::LazyLock;

use fencepost_core::{
    claim::{Claim, Contention},
    clock::{Clock, Sent},
    error::{Error, Operation},
    exchange::Trail,
    mutex::Mutex,
    name::{LockName, Namespace},
    owner::Owner,
    record::{Lines, Record, Records, StoredWaiter, records::Seen},
};

use crate::{
    client::{Client, Extent},
    cut::Cut,
    failure::{self, Failure},
    holders::Summary,
    known_rows::{KnownRow, unless_known},
    prepared::Template,
    receipt::{Row, column},
    statements::{self, HOLDER_COLUMNS, NOW, OTHERS, OTHERS_COLUMN, QUEUE_KEY, QUEUE_START, Version},
    templates::{self, ROW},
};

/// How many bytes a client reads of the front at first, and on each side of its place. A waiter takes about 300.
pub(crate) const REACH: u64 = 1024;
/// No row is longer.
const WHOLE: u64 = 1 << 24;
/// By how much the reach grows if it was too short.
const GROWTH: u64 = 3;

/// The records of a client, as far as one operation needs them.
pub(crate) struct Excerpts<'a> {
    client: &'a Client,
    /// The claim whose place is wanted. `None` stands for the client's first waiter at each lock.
    owner: Option<Owner>,
    /// The trail of a claim that can take the lock.
    trail: Option<&'a Trail>,
    reach: Mutex<u64>,
    last: Mutex<Option<Cut>>,
    detail: Mutex<Detail>,
}

/// Whether the records list each of many holders.
enum Detail {
    EachHolder,
    /// The operation concerns no holder but the claim's own. This has the summary in the last record, if it had one.
    OwnHolder(Option<Box<Summary>>),
}

impl<'a> Excerpts<'a> {
    pub(crate) fn for_claim(client: &'a Client, claim: &'a Claim) -> Self {
        Self { trail: Some(claim.holding.trail()), ..Self::for_holder(client, claim.owner()) }
    }

    /// For an operation that looks at no other holder than `owner`, except through the rules of the record.
    pub(crate) fn for_holder(client: &'a Client, owner: &Owner) -> Self {
        Self { detail: Mutex::new(Detail::OwnHolder(None)), ..Self::around(client, owner) }
    }

    pub(crate) fn around(client: &'a Client, owner: &Owner) -> Self {
        Self { owner: Some(*owner), ..Self::around_first_waiters(client) }
    }

    pub(crate) fn around_first_waiters(client: &'a Client) -> Self {
        let detail = Mutex::new(Detail::EachHolder);
        Self { client, owner: None, trail: None, reach: Mutex::new(REACH), last: Mutex::new(None), detail }
    }

    /// The cut of the last record. `None` if it has the whole queue.
    pub(crate) fn cut(&self) -> Option<Cut> {
        *self.last.lock()
    }

    /// Counts the waiters that the last record lacks, too.
    pub(crate) fn complete(&self, contention: Contention) -> Contention {
        Contention { ahead: self.cut().map(|cut| cut.ahead as u64).or(contention.ahead), ..contention }
    }

    async fn read_enough(&self, name: &LockName) -> Result<Seen<Version>, Failure> {
        let client = self.client;
        let owner = self.owner.or_else(|| client.waiters.first(name));
        loop {
            let reach = *self.reach.lock();
            let sent = Sent::now(&*client.clock);
            let known = client.known_rows.get(name);
            let mut row =
                client.connection.call(query(&client.namespace, name, owner, reach, &known)).await?.only_row()?;
            let is_whole = row.get(OTHERS_COLUMN + 1) == Some(&mysql_async::Value::NULL);
            let copy = if is_whole { client.known_rows.complete(name, known, &mut row) } else { None };
            if let Some(seen) = self.summarize(copy.as_deref(), &row, sent) {
                *self.last.lock() = None;
                return client.up_to_date(seen).await;
            }
            if let Some((seen, cut)) = parse(row, sent, owner)? {
                if cut.is_some() && reach < WHOLE && seen.record.has_missed_offer(seen.now) {
                    *self.reach.lock() = WHOLE;
                    continue;
                }
                *self.last.lock() = cut;
                return client.up_to_date(seen).await;
            }
            if reach >= WHOLE {
                return Err(failure::unexpected_answer());
            }
            *self.reach.lock() = reach * GROWTH;
        }
    }

    /// Reads a row with a summary of the holders in its `copy`, if the operation and the row allow one.
    fn summarize(&self, copy: Option<&KnownRow>, row: &Row, sent: Sent) -> Option<Seen<Version>> {
        let Detail::OwnHolder(last) = &mut *self.detail.lock() else { return None };
        *last = None;
        let holders = copy?.holders()?;
        let without_others = [row.get(..OTHERS_COLUMN)?, &[mysql_async::Value::NULL]].concat();
        let mut seen = statements::seen(&without_others, sent).ok().filter(|seen| seen.record.holders.is_empty())?;
        let now = seen.now.or_later_by(self.client.clock.now().since(sent.moment()));
        let summary = Summary::of(holders, self.owner?, now, self.client.connection.liveness())?;
        last.insert(Box::new(summary)).fill(&mut seen.record);
        Some(seen)
    }

    /// How much of the row `next` has, if its queue is whole. `None` if it lacks holders that the change concerns.
    fn extent_of(&self, next: &Record) -> Option<Extent> {
        let mut detail = self.detail.lock();
        let Detail::OwnHolder(Some(summary)) = &*detail else { return Some(Extent::Whole) };
        let holders = summary.expand(next);
        if holders.is_none() {
            *detail = Detail::EachHolder;
        }
        holders.map(Extent::Summary)
    }
}

impl Records for Excerpts<'_> {
    type Version = Version;

    const STORE: &'static str = Client::STORE;
    const FENCE_ADVICE: &'static str = Client::FENCE_ADVICE;

    async fn read(&self, name: &LockName) -> Result<Seen<Version>, Error> {
        self.read_enough(name).await.map_err(|failure| failure.error(Operation::Claim, Some(name)))
    }

    async fn replace(&self, name: &LockName, seen: &Seen<Version>, next: &Record) -> Result<Option<Version>, Error> {
        let own_trail = Trail::default();
        let trail = self.trail.unwrap_or(&own_trail);
        let version = seen.version.map(|found| found.after(&seen.record, next));
        let Some(cut) = self.cut() else {
            let Some(extent) = self.extent_of(next) else { return Ok(None) };
            return self.client.write(name, seen, version, next, extent, trail).await;
        };
        let (front, distant) = seen.record.waiters.split_at(cut.front);
        let was_in_front = |place: &StoredWaiter| front.iter().any(|before| before.owner == place.owner);
        if !next.waiters.first().is_some_and(was_in_front) {
            *self.reach.lock() *= GROWTH; // it may be the turn of waiters that the record lacks
            return Ok(None);
        }

        let Some(kept) = next.waiters.strip_suffix(distant).filter(|kept| kept.iter().all(was_in_front)) else {
            *self.reach.lock() = WHOLE;
            return Ok(None);
        };
        let new_front = Record { waiters: kept.to_vec(), ..next.clone() };
        let written =
            self.client.write(name, seen, version, &new_front, Extent::Front { end: cut.front_end }, trail).await?;
        let place = kept.iter().position(|place| Some(place.owner) == cut.owner);
        let ahead = place.unwrap_or(cut.ahead.saturating_sub(front.len() - kept.len()));
        *self.last.lock() = Some(Cut { ahead, front: kept.len(), ..cut });
        Ok(written)
    }

    fn lines(&self) -> &Lines {
        self.client.lines()
    }

    fn clock(&self) -> &dyn Clock {
        &*self.client.clock
    }
}

/// The SQL condition that a queue is too long to be read whole.
pub(crate) fn is_long(reach: &str) -> String {
    format!("{QUEUE_START} BETWEEN 1 AND LENGTH(others) - 4 * {reach}")
}

/// Completes the column `others` of a row that was cut before its queue.
pub(crate) fn close_before_queue(row: &mut Row, before: &[u8]) {
    if let Some(others) = row.get_mut(OTHERS_COLUMN) {
        *others = [before, QUEUE_KEY.as_bytes(), b"[]}"].concat().into();
    }
}

/// Reads the time, and a row. Of a long queue, it returns the front, the bytes around the owner token or else the last
/// ones, and the path of the token or else the number of waiters. That is null unless the queue is the row's last part.
fn query(namespace: &Namespace, name: &LockName, owner: Option<Owner>, reach: u64, known: &KnownRow) -> Template {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let is_long = is_long(":reach");
        let whole = unless_known(":version", ":checksum");
        let center = format!("COALESCE(NULLIF(LOCATE(:token, others, {QUEUE_START}), 0), LENGTH(others))");
        format!(
            "SELECT {NOW} AS now, {HOLDER_COLUMNS}, IF({is_long}, LEFT(others, {QUEUE_START} + :reach), {whole}) AS front, \
             IF({is_long}, SUBSTRING(others, GREATEST({center} - :reach, 1), 2 * :reach), NULL) AS around, \
             IF({is_long} AND RIGHT(others, 3) = '}}]}}' AND LOCATE('\"holders\":', others, {QUEUE_START}) = 0, \
             COALESCE(CAST({} AS CHAR), CAST(JSON_LENGTH({OTHERS}, '$.waiters') AS CHAR)), NULL) AS place \
             FROM (SELECT 1) AS one LEFT JOIN fencepost_locks ON {ROW}",
            templates::path_of_waiter(),
        )
    });
    let token = owner.map_or_else(|| "nobody".to_owned(), |owner| owner.to_string());
    templates::for_row(&TEXT, namespace, name)
        .bytes(":token", token)
        .number(":reach", reach)
        .number(":version", known.version)
        .number(":checksum", known.checksum.into())
}

/// A row, and what is left out of its queue.
type Parsed = (Seen<Version>, Option<Cut>);

/// `None` if the row has too little of the queue.
fn parse(mut row: Row, sent: Sent, owner: Option<Owner>) -> Result<Option<Parsed>, Failure> {
    let Some(around) = column::<Option<Vec<u8>>>(&row, OTHERS_COLUMN + 1)? else {
        return Ok(Some((statements::seen(&row, sent)?, None)));
    };

    let text: Vec<u8> = column(&row, OTHERS_COLUMN)?;
    let place: Option<String> = column(&row, OTHERS_COLUMN + 2)?;
    let start = text.windows(QUEUE_KEY.len()).position(|bytes| bytes == QUEUE_KEY.as_bytes());
    let (Some(place), Some(start)) = (place, start) else { return Ok(None) };
    close_before_queue(&mut row, &text[..start]);

    let mut seen = statements::seen(&row, sent)?;
    let (mut waiters, front_end) = first_waiters(&text, start);
    let front = waiters.len();
    let starts = (0..around.len()).filter(|start| around[*start] == b'{');
    // No brace within a waiter begins another one, since JSON escapes the quotes of labels.
    let nearby = starts.map(|start| first_waiters(&around, start).0).find(|nearby| !nearby.is_empty());
    for place in nearby.unwrap_or_default() {
        if waiters[..front].iter().all(|known| known.owner != place.owner) {
            waiters.push(place);
        }
    }

    seen.record.waiters = waiters;
    let ahead = place.trim_matches(|c: char| !c.is_ascii_digit()).parse().map_err(|_| failure::unexpected_answer())?;
    let lacks_own = place.contains('$') && !owner.is_some_and(|owner| seen.record.queues(&owner));
    Ok((front > 0 && !lacks_own).then_some((seen, Some(Cut { owner, ahead, front, front_end }))))
}

/// The whole waiters that follow each other from the first brace at or after `start`, and where the last one ends.
fn first_waiters(text: &[u8], start: usize) -> (Vec<StoredWaiter>, usize) {
    let mut waiters = Vec::new();
    let mut end = start;
    while let Some(gap) = text[end..].iter().position(|byte| *byte == b'{') {
        let mut values = serde_json::Deserializer::from_slice(&text[end + gap..]).into_iter();
        let Some(Ok(waiter)) = values.next() else { break };
        waiters.push(waiter);
        end += gap + values.byte_offset();
    }
    (waiters, end)
}
