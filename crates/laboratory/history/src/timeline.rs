//! Builds holds and attempts from the events of a history.

use std::collections::HashMap;

use crate::{
    event::{Answer, Holding, Verb, What},
    history::{History, Name},
    holds::{Asked, Attempt, Hold, Lapse, NEVER, Operation, Outcome, Sighting},
};

/// A history as holds and attempts.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// The holds, in the order of their grants.
    pub holds: Vec<Hold>,
    /// The attempts, in the order in which they ended.
    pub attempts: Vec<Attempt>,
    pub(crate) asked: Vec<Asked>,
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
struct Open {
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
        let mut open: Vec<Option<Open>> = vec![None; names];
        let mut requested = vec![false; names];
        let mut holds_by: Vec<Vec<usize>> = vec![Vec::new(); names];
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
                    if let Some(before) = open[by.index()].replace(Open { verb, lock, grant, holding, at, line }) {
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
                    Some(question) => {
                        let from = from.unwrap_or(question.at);
                        let reply = Reply { at, line, answer, fence, ttl, from, until, slots };
                        timeline.answered(by, question, reply, &mut holds_by);
                    }
                    None => timeline.orphans += 1,
                },
                &What::Fail { why } => match open[by.index()].take() {
                    Some(question) if question.verb == Verb::Acquire => {
                        let busy = history.text(why) == "busy";
                        let outcome = if busy { Outcome::Busy } else { Outcome::Failed };
                        timeline.attempt(by, question, at, line, outcome);
                    }
                    Some(question) if question.verb == Verb::Downgrade => timeline.downgrade_failed(question),
                    Some(_) => {}
                    None => timeline.orphans += 1,
                },
                What::Unknown { .. } => match open[by.index()].take() {
                    Some(question) => timeline.unanswered(by, question, at),
                    None => timeline.orphans += 1,
                },
                &What::Lost { grant, .. } => timeline.close(grant, at),
                What::Died => {
                    if let Some(question) = open[by.index()].take() {
                        timeline.unanswered(by, question, at);
                    }
                    timeline.died(at, &mut holds_by[by.index()]);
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
        for (by, question) in (0..).map(Name).zip(open) {
            if let Some(question) = question {
                timeline.unanswered(by, question, end);
            }
        }
        timeline
    }

    /// The hold of a grant, if it was ever granted.
    pub(crate) fn hold_of(&self, grant: Name) -> Option<usize> {
        self.hold_of.get(grant.index()).filter(|place| **place != NO_HOLD).map(|place| *place as usize)
    }

    fn hold_mut(&mut self, grant: Name) -> Option<&mut Hold> {
        let place = self.hold_of(grant)?;
        self.holds.get_mut(place)
    }

    fn answered(&mut self, by: Name, question: Open, reply: Reply<'_>, holds_by: &mut [Vec<usize>]) {
        let Open { verb, grant, at: asked, line: asked_line, .. } = question;
        let answer =
            Asked { grant, verb, asked, asked_line, answered: reply.at, answer: reply.answer, line: reply.line };
        match (verb, reply.answer) {
            (Verb::Acquire, Answer::Granted) => {
                // If two grants have the same name, the second must still count. Without a fence, only their clients
                // distinguish them.
                let is_repeat = |hold: &Hold| {
                    let same = hold.fence.zip(reply.fence).map_or(hold.by == by, |(first, second)| first == second);
                    same && hold.lock == question.lock && !hold.is_closed_at(asked)
                };

                let place = match self.hold_of(grant).filter(|place| is_repeat(&self.holds[*place])) {
                    Some(place) => {
                        self.extend(grant, reply);
                        place
                    }
                    None => self.begin(by, question, reply, holds_by),
                };
                self.attempt(by, question, reply.at, reply.line, Outcome::Granted(place));
            }
            // This answer does not fit an acquire, so it belongs to another request.
            (Verb::Acquire, _) => {
                self.orphans += 1;
                self.attempt(by, question, reply.at, reply.line, Outcome::Failed);
            }
            (Verb::Renew | Verb::Downgrade, Answer::Renewed) => {
                self.extend(grant, reply);
                if self.hold_mut(grant).is_some_and(|hold| hold.is_closed_at(asked)) {
                    self.asked.push(answer);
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
                self.asked.push(answer);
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

    fn begin(&mut self, by: Name, question: Open, reply: Reply<'_>, holds_by: &mut [Vec<usize>]) -> usize {
        let place = self.holds.len();
        let promised = later(reply.from, reply.ttl);

        self.holds.push(Hold {
            lock: question.lock,
            grant: question.grant,
            by,
            holding: question.holding,
            reader_since: None,
            slots: reply.slots.clone(),
            line: reply.line,
            asked: question.at,
            granted: reply.at,
            fence: reply.fence,
            sure_until: promised,
            promised_until: promised,
            possible_until: later(reply.at, reply.ttl),
            believed_until: reply.until.unwrap_or(NEVER),
            closed: false,
            asked_line: question.line,
            counted_from: reply.from,
        });

        // A history with four billion holds would not fit into memory.
        self.hold_of[question.grant.index()] = u32::try_from(place).expect("fewer holds than fit 32 bits");
        holds_by[by.index()].push(place);
        place
    }

    fn extend(&mut self, grant: Name, reply: Reply<'_>) {
        let Some(place) = self.hold_of(grant) else { return };
        let hold = &mut self.holds[place];
        hold.possible_until = hold.possible_until.max(later(reply.at, reply.ttl));
        if hold.closed {
            return;
        }
        let until = hold.believed_until.min(reply.from);
        if until > hold.promised_until {
            self.lapses.push(Lapse { hold: place, from: hold.promised_until, until });
        }
        // Replies can overtake each other. The later request counts, also if its TTL is shorter.
        if reply.from >= hold.counted_from {
            hold.counted_from = reply.from;
            hold.promised_until = later(reply.from, reply.ttl);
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
    fn downgrade_failed(&mut self, question: Open) {
        if let Some(hold) = self.hold_mut(question.grant) {
            hold.reader_since = hold.reader_since.filter(|since| *since != question.at);
        }
    }

    fn died(&mut self, at: u64, holds: &mut Vec<usize>) {
        for place in holds.drain(..) {
            let hold = &mut self.holds[place];
            if hold.believed_until > at {
                self.deaths.push((place, at));
            }
            hold.believed_until = hold.believed_until.min(at);
            // A store without TTLs frees the lock when it notices the death.
            if hold.promised_until == NEVER {
                hold.sure_until = hold.sure_until.min(at);
            }
            hold.closed = true;
        }
    }

    fn attempt(&mut self, by: Name, question: Open, ended: u64, line: u32, outcome: Outcome) {
        self.attempts.push(Attempt { lock: question.lock, by, asked: question.at, ended, line, outcome });
    }

    fn unanswered(&mut self, by: Name, question: Open, at: u64) {
        self.unknown += 1;
        match (question.verb, self.hold_mut(question.grant)) {
            (Verb::Acquire, _) => self.attempt(by, question, at, question.line, Outcome::Unknown),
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

fn later(at: u64, span: Option<u64>) -> u64 {
    span.map_or(NEVER, |span| at.saturating_add(span))
}
