//! Builds holds and attempts from the events of a history, in one pass in the order of their times.
//!
//! A client has at most one open request, so each reply belongs to its client's last request. A grant begins a
//! [`Hold`], and later events move its ends: renewals extend them, whereas releases, losses and deaths cut them short.

use std::collections::HashMap;

use crate::{
    event::{Answer, Holding, Verb, What},
    history::{History, Name},
    holds::{Attempt, FollowUp, Hold, Lapse, NEVER, Operation, Outcome, Sighting},
};

/// A history as holds and attempts.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// The holds, in the order of their grants.
    pub holds: Vec<Hold>,
    /// The attempts, in the order in which they ended.
    pub attempts: Vec<Attempt>,
    pub(crate) follow_ups: Vec<FollowUp>,
    pub(crate) operations: Vec<Operation>,
    pub(crate) sightings: Vec<Sighting>,
    /// The lapses that a later renewal has ended.
    pub(crate) lapses: Vec<Lapse>,
    /// The holds that a death ended, and when.
    pub(crate) deaths: Vec<(usize, u64)>,
    pub(crate) unknown: u64,
    pub(crate) orphans: u64,
    /// The time of the last event.
    pub(crate) end: u64,
    /// For each grant's name, the index of its hold.
    hold_of: Vec<u32>,
    /// When an administrator last removed a grant.
    freed: HashMap<Name, u64>,
}

/// A request without an answer yet.
#[derive(Clone, Copy)]
struct Request {
    verb: Verb,
    lock: Name,
    grant: Name,
    holding: Holding,
    at: u64,
    line: u32,
}

const NO_HOLD: u32 = u32::MAX;

impl Timeline {
    /// Reads a history.
    pub fn of(history: &History) -> Self {
        let names = history.names();
        let mut timeline = Self { hold_of: vec![NO_HOLD; names], ..Self::default() };
        let mut open: Vec<Option<Request>> = vec![None; names];
        let mut requested = vec![false; names];
        let mut holds_by_client: Vec<Vec<usize>> = vec![Vec::new(); names];
        timeline.end = history.events().last().map_or(0, |last| last.event.at);

        for recorded in history.events() {
            let event = &recorded.event;
            let line = recorded.line;
            let at = event.at;
            let by = event.by;

            match &event.what {
                &What::Invoke { verb, lock, grant, holding } => {
                    // A client that sends a new request without an answer to the previous one has given up the previous
                    // one.
                    if let Some(before) = open[by.index()].replace(Request { verb, lock, grant, holding, at, line }) {
                        timeline.unanswered(by, before, at);
                    }
                    match verb {
                        Verb::Release => timeline.close(grant, at),
                        Verb::Downgrade => timeline.downgrade_begun(grant, at),
                        Verb::Acquire => requested[grant.index()] = true,
                        Verb::Renew | Verb::Check => {}
                    }
                }
                &What::Ok { answer, fence, ttl, from, until, ref slots } => match open[by.index()].take() {
                    Some(request) => {
                        let from = from.unwrap_or(request.at);
                        let reply = Reply { at, line, answer, fence, ttl, from, until, slots };
                        timeline.answered(by, request, reply, &mut holds_by_client);
                    }
                    None => timeline.orphans += 1,
                },
                &What::Fail { why } => match open[by.index()].take() {
                    Some(request) if request.verb == Verb::Acquire => {
                        let busy = history.text(why) == "busy";
                        let outcome = if busy { Outcome::Busy } else { Outcome::Failed };
                        timeline.attempt(by, request, at, line, outcome);
                    }
                    Some(request) if request.verb == Verb::Downgrade => timeline.downgrade_failed(request),
                    Some(_) => {}
                    None => timeline.orphans += 1,
                },
                What::Unknown { .. } => match open[by.index()].take() {
                    Some(request) => timeline.unanswered(by, request, at),
                    None => timeline.orphans += 1,
                },
                &What::Lost { grant, .. } => timeline.close(grant, at),
                What::Died => {
                    if let Some(request) = open[by.index()].take() {
                        timeline.unanswered(by, request, at);
                    }
                    timeline.died(at, &mut holds_by_client[by.index()]);
                }
                &What::Freed { grant, .. } => {
                    timeline.freed.insert(grant, at);
                    timeline.no_longer_sure(grant, at);
                }
                &What::Sighting { lock, grant, asked } => {
                    timeline.sightings.push(Sighting { lock, grant, asked, at, line });
                }
                &What::Read { grant, fence, taken, .. } | &What::Write { grant, fence, taken, .. } => {
                    let change = match event.what {
                        What::Write { basis, version, .. } => Some((basis, version)),
                        _ => None,
                    };
                    let resource = by;
                    let requested = requested[grant.index()];
                    timeline.operations.push(Operation { at, line, resource, grant, requested, fence, taken, change });
                }
                What::Fault { .. } | What::Clock { .. } | What::Note { .. } => {}
            }
        }

        let end = timeline.end;
        for (by, request) in (0..).map(Name).zip(open) {
            if let Some(request) = request {
                timeline.unanswered(by, request, end);
            }
        }
        timeline
    }

    /// The hold of a grant, if it was ever granted.
    pub(crate) fn hold_of(&self, grant: Name) -> Option<usize> {
        self.hold_of.get(grant.index()).filter(|index| **index != NO_HOLD).map(|index| *index as usize)
    }

    fn hold_mut(&mut self, grant: Name) -> Option<&mut Hold> {
        let index = self.hold_of(grant)?;
        self.holds.get_mut(index)
    }

    fn answered(&mut self, by: Name, request: Request, reply: Reply<'_>, holds_by_client: &mut [Vec<usize>]) {
        let Request { verb, grant, at: asked, line: asked_line, .. } = request;
        let follow_up =
            FollowUp { grant, verb, asked, asked_line, answered: reply.at, answer: reply.answer, line: reply.line };
        match (verb, reply.answer) {
            (Verb::Acquire, Answer::Granted) => {
                // A repeated claim only extends its hold, but another grant of the same name must begin a new one. The
                // fence tells the two cases apart, or the client if there is no fence.
                let is_repeat = |hold: &Hold| {
                    let same = hold.fence.zip(reply.fence).map_or(hold.by == by, |(first, second)| first == second);
                    same && hold.lock == request.lock && !hold.is_closed_at(asked)
                };

                let index = match self.hold_of(grant).filter(|index| is_repeat(&self.holds[*index])) {
                    Some(index) => {
                        self.extend(grant, reply);
                        index
                    }
                    None => self.begin(by, request, reply, holds_by_client),
                };
                self.attempt(by, request, reply.at, reply.line, Outcome::Granted(index));
            }
            // This answer does not fit an acquire, so it belongs to another request.
            (Verb::Acquire, _) => {
                self.orphans += 1;
                self.attempt(by, request, reply.at, reply.line, Outcome::Failed);
            }
            (Verb::Renew | Verb::Downgrade, Answer::Renewed) => {
                self.extend(grant, reply);
                if self.hold_mut(grant).is_some_and(|hold| hold.is_closed_at(asked)) {
                    self.follow_ups.push(follow_up);
                }
            }
            (Verb::Renew | Verb::Downgrade, _) => self.close(grant, reply.at),
            (Verb::Release | Verb::Check, _) => {
                if verb == Verb::Release
                    && let Some(hold) = self.hold_mut(grant)
                {
                    hold.possible_until = hold.possible_until.min(reply.at);
                }
                if reply.answer == Answer::NotHeld
                    && let Some(hold) = self.hold_mut(grant)
                {
                    hold.believed_until = hold.believed_until.min(reply.at);
                }
                self.follow_ups.push(follow_up);
            }
        }

        // The reply was on its way when an administrator removed the grant.
        if let Some(&freed) = self.freed.get(&grant).filter(|freed| **freed >= asked) {
            self.no_longer_sure(grant, freed);
        }
    }

    fn no_longer_sure(&mut self, grant: Name, at: u64) {
        if let Some(hold) = self.hold_mut(grant) {
            hold.sure_until = hold.sure_until.min(at);
        }
    }

    fn begin(&mut self, by: Name, request: Request, reply: Reply<'_>, holds_by_client: &mut [Vec<usize>]) -> usize {
        let index = self.holds.len();
        let promised = expiry(reply.from, reply.ttl);

        self.holds.push(Hold {
            lock: request.lock,
            grant: request.grant,
            by,
            holding: request.holding,
            reader_since: None,
            slots: reply.slots.clone(),
            line: reply.line,
            asked: request.at,
            granted: reply.at,
            fence: reply.fence,
            sure_until: promised,
            promised_until: promised,
            possible_until: expiry(reply.at, reply.ttl),
            believed_until: reply.until.unwrap_or(NEVER),
            closed: false,
            asked_line: request.line,
            counted_from: reply.from,
        });

        // A history with four billion holds would not fit into memory.
        self.hold_of[request.grant.index()] = u32::try_from(index).expect("fewer holds than fit 32 bits");
        holds_by_client[by.index()].push(index);
        index
    }

    fn extend(&mut self, grant: Name, reply: Reply<'_>) {
        let Some(index) = self.hold_of(grant) else { return };
        let hold = &mut self.holds[index];
        hold.possible_until = hold.possible_until.max(expiry(reply.at, reply.ttl));
        if hold.closed {
            return;
        }
        let until = hold.believed_until.min(reply.from);
        if until > hold.promised_until {
            self.lapses.push(Lapse { hold: index, from: hold.promised_until, until });
        }
        // Replies can overtake each other. The later request counts, also if its TTL is shorter.
        if reply.from >= hold.counted_from {
            hold.counted_from = reply.from;
            hold.promised_until = expiry(reply.from, reply.ttl);
            hold.sure_until = hold.promised_until;
        }
        hold.believed_until = reply.until.unwrap_or(NEVER);
    }

    /// The client releases the grant, or has learnt of its loss.
    fn close(&mut self, grant: Name, at: u64) {
        if let Some(hold) = self.hold_mut(grant) {
            hold.sure_until = hold.sure_until.min(at);
            hold.believed_until = hold.believed_until.min(at);
            hold.closed = true;
        }
    }

    /// From now on the store may admit readers. The client regards itself as a reader, whatever the answer will be.
    fn downgrade_begun(&mut self, grant: Name, at: u64) {
        if let Some(hold) = self.hold_mut(grant).filter(|hold| hold.holding == Holding::Alone) {
            hold.reader_since.get_or_insert(at);
        }
    }

    /// This request changed nothing. An earlier downgrade whose outcome is unknown may still have been applied.
    fn downgrade_failed(&mut self, request: Request) {
        if let Some(hold) = self.hold_mut(request.grant) {
            hold.reader_since = hold.reader_since.filter(|since| *since != request.at);
        }
    }

    fn died(&mut self, at: u64, holds: &mut Vec<usize>) {
        for index in holds.drain(..) {
            let hold = &mut self.holds[index];
            if hold.believed_until > at {
                self.deaths.push((index, at));
            }
            hold.believed_until = hold.believed_until.min(at);
            // A store without TTLs frees the lock when it notices the death.
            if hold.promised_until == NEVER {
                hold.sure_until = hold.sure_until.min(at);
            }
            hold.closed = true;
        }
    }

    fn attempt(&mut self, by: Name, request: Request, ended: u64, line: u32, outcome: Outcome) {
        self.attempts.push(Attempt { lock: request.lock, by, asked: request.at, ended, line, outcome });
    }

    fn unanswered(&mut self, by: Name, request: Request, at: u64) {
        self.unknown += 1;
        match (request.verb, self.hold_mut(request.grant)) {
            (Verb::Acquire, _) => self.attempt(by, request, at, request.line, Outcome::Unknown),
            // The store may apply this request at any later time.
            (Verb::Renew | Verb::Downgrade, Some(hold)) => hold.possible_until = NEVER,
            _ => {}
        }
    }
}

#[derive(Clone, Copy)]
struct Reply<'a> {
    at: u64,
    line: u32,
    answer: Answer,
    fence: Option<u64>,
    ttl: Option<u64>,
    from: u64,
    until: Option<u64>,
    slots: &'a Option<Box<[u32]>>,
}

fn expiry(from: u64, ttl: Option<u64>) -> u64 {
    ttl.map_or(NEVER, |ttl| from.saturating_add(ttl))
}
