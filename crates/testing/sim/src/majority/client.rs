//! A client like that of the store: rounds, a lease machine, renewals by quorum, and releases. It reads only its own
//! clock, and answers events with requests.

use std::time::Duration;

use fastrand::Rng;
use fencepost_core::{
    claim::{Grant, Renewal},
    clock::{Moment, Sent},
    machine::{self, LeaseMachine, Upkeep},
    quorum::{self, Defeat, Quorum, ReleaseRetry, ReleaseStep, Round, Uptime, Verdict, Vote},
};

use super::{
    plan::Plan,
    server::{Micros, Owner, Reply, Request, scaled},
};

/// A client's reaction to an event.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Send {
        server: usize,
        request: Request,
    },
    /// Check the lease, and write if it is held.
    Look,
    Tell(&'static str),
}

pub(crate) struct Client {
    pub(crate) paused_until: Micros,
    rate: u64,
    quorum: Quorum,
    ttl: Duration,
    guarded: bool,
    claim: Owner,
    round_number: u64,
    state: State,
    debts: Vec<Debt>,
    pub(crate) grants: u64,
    pub(crate) renewals: u64,
    renewals_begun: u64,
}

enum State {
    /// The client does not want the lock before this time.
    Idle {
        until: Moment,
    },
    Taking {
        round: Round,
    },
    Holding {
        lease: LeaseMachine,
        renewing: Option<Renewing>,
        until: Moment,
        look_at: Moment,
    },
}

struct Renewing {
    round: Round,
    /// The servers that have no record of this client.
    gone: Vec<usize>,
    sent: Moment,
}

struct Debt {
    server: usize,
    request: Request,
    work: ReleaseRetry,
}

impl Client {
    pub(crate) fn new(plan: &Plan, number: usize) -> Self {
        let quorum = Quorum::of(plan.servers).expect("a plan has servers");
        Self {
            paused_until: 0,
            rate: plan.client_rates[number],
            quorum,
            ttl: Duration::from_millis(plan.ttl),
            guarded: plan.guarded,
            claim: number as Owner,
            round_number: 0,
            state: State::Idle { until: Moment::default() },
            debts: Vec::new(),
            grants: 0,
            renewals: 0,
            renewals_begun: 0,
        }
    }

    /// The time on the client's own clock.
    pub(crate) fn clock(&self, now: Micros) -> Moment {
        Moment::from_nanos(scaled(now, self.rate) * 1_000)
    }

    /// Whether the client would believe, by its own clock, that it holds the lock now.
    pub(crate) fn believes(&self, now: Micros) -> bool {
        match &self.state {
            State::Holding { lease, .. } => {
                lease.lost().is_none() && lease.deadline().is_some_and(|deadline| self.clock(now) < deadline)
            }
            _ => false,
        }
    }

    /// The true time of the client's next timer.
    pub(crate) fn wake_at(&self) -> Micros {
        let state = match &self.state {
            State::Idle { until } => Some(*until),
            State::Taking { round } => Some(round.limit()),
            State::Holding { lease, renewing, until, look_at } => {
                let limit = renewing.as_ref().map(|renewing| renewing.round.limit());
                [lease.wake_at(), limit, Some(*until), Some(*look_at)].into_iter().flatten().min()
            }
        };
        let debts = self.debts.iter().filter_map(|debt| match debt.work.next(Moment::default()) {
            ReleaseStep::Wait(until) => Some(until),
            ReleaseStep::Send => Some(Moment::default()),
            ReleaseStep::Done => None,
        });
        let at = state.into_iter().chain(debts).min().unwrap_or(Moment::END);
        // Rounds up, so that the timer never fires early.
        (at.as_nanos() / 1_000).saturating_mul(1_000_000) / self.rate + 2
    }

    pub(crate) fn on_time(&mut self, now: Micros, random: &mut Rng) -> Vec<Action> {
        let now = self.clock(now);
        let mut actions = self.settle_debts(now);
        match &mut self.state {
            State::Idle { until } if *until <= now => actions.extend(self.begin(now)),
            State::Idle { .. } => {}
            State::Taking { round } => {
                let action = round.on(now, quorum::Event::Tick);
                actions.extend(self.taken(now, action, random));
            }
            State::Holding { .. } => actions.extend(self.hold(now, random)),
        }
        actions
    }

    /// Handles a server's reply. `uptime` is the uptime that the server reports, in seconds.
    pub(crate) fn on_reply(
        &mut self,
        now: Micros,
        server: usize,
        request: Request,
        reply: Reply,
        uptime: u64,
        random: &mut Rng,
    ) -> Vec<Action> {
        let now = self.clock(now);
        let counts = !self.guarded || Uptime::reported(now, uptime).counts(now, self.ttl);
        let vote = match reply {
            Reply::Yes if counts => Vote::For { ttl: self.ttl },
            Reply::Yes => Vote::Unknown,
            Reply::No => Vote::Against,
        };

        match (request, &mut self.state) {
            (Request::Set { owner, round: number }, State::Taking { round })
                if (owner, number) == (self.claim, self.round_number) =>
            {
                let action = round.on(now, quorum::Event::Voted { node: server, vote });
                self.taken(now, action, random)
            }
            // A reply counts only for its own renewal. A reply to an earlier renewal says nothing about the present
            // one.
            (Request::Renew { renewal, .. }, State::Holding { renewing: Some(renewing), .. })
                if renewal == self.renewals_begun =>
            {
                renewing.gone.extend((reply == Reply::No).then_some(server));
                let action = renewing.round.on(now, quorum::Event::Voted { node: server, vote });
                self.renewed(now, action, random)
            }
            (Request::Retract { .. } | Request::Release { .. }, _) => {
                let debt = self.debts.iter_mut().find(|debt| debt.server == server && debt.request == request);
                if let Some(debt) = debt {
                    debt.work.answered(now, true);
                }
                Vec::new()
            }
            // A reply from a finished round. The client has already planned to remove that round's records.
            _ => Vec::new(),
        }
    }

    /// Starts a round. One round in four has a new claim; the others repeat the previous claim, as a waiter does.
    fn begin(&mut self, now: Moment) -> Vec<Action> {
        self.round_number += 1;
        if self.round_number % 4 == 1 {
            self.claim += 1_000;
        }
        let round = Round::begin(self.quorum, Sent::at(now));
        self.state = State::Taking { round };
        self.everywhere(Request::Set { owner: self.claim, round: self.round_number })
    }

    fn taken(&mut self, now: Moment, action: quorum::Action, random: &mut Rng) -> Vec<Action> {
        let State::Taking { round } = &self.state else { return Vec::new() };
        match action {
            quorum::Action::Settle(Verdict::Won { ttl }) => {
                let grant = Grant::new(round.sent(), Some(self.quorum.drift.granted(ttl)), None);
                let Ok(lease) = LeaseMachine::begin(now, &grant, Upkeep::default(), random.f64()) else {
                    return self.lose_round(now, random);
                };
                self.grants += 1;
                let until = now.after(self.ttl.mul_f64(random.f64() * 4.0));
                self.state = State::Holding { lease, renewing: None, until, look_at: now };
                vec![Action::Tell("holds")]
            }
            quorum::Action::Settle(Verdict::Lost(_)) => self.lose_round(now, random),
            quorum::Action::Nothing | quorum::Action::GiveBack => Vec::new(),
        }
    }

    fn lose_round(&mut self, now: Moment, random: &mut Rng) -> Vec<Action> {
        let request = Request::Retract { owner: self.claim, round: self.round_number };
        self.owe(now, request);
        self.state = State::Idle { until: now.after(self.ttl.mul_f64(random.f64() / 4.0)) };
        Vec::new()
    }

    fn hold(&mut self, now: Moment, random: &mut Rng) -> Vec<Action> {
        let State::Holding { lease, renewing, until, look_at } = &mut self.state else { return Vec::new() };
        if now >= *until {
            return self.end(now, "gives back", random);
        }

        let mut actions = Vec::new();
        if now >= *look_at {
            *look_at = now.after(self.ttl.mul_f64(random.f64() / 10.0));
            actions.push(Action::Look);
        }
        if let Some(under_way) = renewing {
            let action = under_way.round.on(now, quorum::Event::Tick);
            actions.extend(self.renewed(now, action, random));
            return actions;
        }

        match lease.on(now, machine::Event::Tick { ahead: Duration::ZERO }, random.f64()) {
            machine::Action::Renew => {
                *renewing =
                    Some(Renewing { round: Round::begin(self.quorum, Sent::at(now)), gone: Vec::new(), sent: now });
                self.renewals_begun += 1;
                let owner = self.claim;
                let round = self.round_number;
                let renewal = self.renewals_begun;
                actions.extend(self.everywhere(Request::Renew { owner, round, renewal }));
            }
            machine::Action::Lose(_) => actions.extend(self.end(now, "has lost", random)),
            machine::Action::Nothing => {}
        }
        actions
    }

    fn renewed(&mut self, now: Moment, action: quorum::Action, random: &mut Rng) -> Vec<Action> {
        let State::Holding { lease, renewing, .. } = &mut self.state else { return Vec::new() };
        let quorum::Action::Settle(verdict) = action else {
            // The lease keeps running out while its renewal is in flight.
            let tick = machine::Event::Tick { ahead: Duration::ZERO };
            return match lease.on(now, tick, random.f64()) {
                machine::Action::Lose(_) => self.end(now, "has lost", random),
                machine::Action::Nothing | machine::Action::Renew => Vec::new(),
            };
        };

        let Some(Renewing { gone, sent, .. }) = renewing.take() else { return Vec::new() };
        let mut actions = Vec::new();

        let answer = match verdict {
            Verdict::Won { ttl } => {
                self.renewals += 1;
                // A quorum has renewed the record. The client restores it on the other servers, which count again from
                // the next renewal on.
                let request = Request::Set { owner: self.claim, round: self.round_number };
                actions.extend(gone.iter().map(|server| Action::Send { server: *server, request }));
                let ttl = self.quorum.drift.granted(ttl);
                Some(Renewal::Renewed { counted_from: Sent::at(sent), ttl })
            }
            Verdict::Lost(Defeat::Outvoted) if gone.len() > self.quorum.spare() => {
                Some(Renewal::Lost(fencepost_core::claim::LossReason::TakenOver))
            }
            Verdict::Lost(_) => None,
        };

        if let machine::Action::Lose(_) = lease.on(now, machine::Event::Answered(answer), random.f64()) {
            actions.extend(self.end(now, "has lost", random));
        }
        actions
    }

    fn end(&mut self, now: Moment, how: &'static str, random: &mut Rng) -> Vec<Action> {
        self.owe(now, Request::Release { owner: self.claim });
        self.round_number += 4 - self.round_number % 4; // the next one is another claim
        self.state = State::Idle { until: now.after(self.ttl.mul_f64(random.f64() / 4.0)) };
        vec![Action::Tell(how)]
    }

    fn owe(&mut self, now: Moment, request: Request) {
        let work = ReleaseRetry::begin(now, self.ttl, true);
        let debts = (0..self.quorum.nodes()).map(|server| Debt { server, request, work: work.clone() });
        self.debts.extend(debts);
    }

    fn settle_debts(&mut self, now: Moment) -> Vec<Action> {
        self.debts.retain(|debt| debt.work.next(now) != ReleaseStep::Done);
        let mut actions = Vec::new();
        for debt in &mut self.debts {
            if debt.work.next(now) == ReleaseStep::Send {
                // Each request counts as unanswered until its reply comes, which may be much later.
                debt.work.answered(now, false);
                actions.push(Action::Send { server: debt.server, request: debt.request });
            }
        }
        actions
    }

    fn everywhere(&self, request: Request) -> Vec<Action> {
        (0..self.quorum.nodes()).map(|server| Action::Send { server, request }).collect()
    }
}
