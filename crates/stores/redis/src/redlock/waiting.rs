//! A waiter's turn: it has places at every server, collects votes, and confirms them once they are a quorum.

use std::sync::Arc;

use fencepost_core::{
    backoff::jitter,
    claim::{Claim, Grant},
    clock::Moment,
    error::{Error, ErrorKind, Operation},
    outage_timer::OutageTimer,
};
use futures_util::{StreamExt, stream::FuturesUnordered};

use super::{
    client::{QuorumClient, only_exclusive},
    node::Answer,
    places::{Place, Places},
    requests::Trails,
    voting::{PendingPlace, ask_for_place, confirm, new_places, new_vote, place},
};
use crate::{
    claims::{Notice, Waiter},
    failure::Failure,
};

/// Waits until a queued claim is granted.
pub(super) async fn turn(client: &QuorumClient, claim: &Claim) -> Result<Grant, Error> {
    let name = only_exclusive(&claim.holding)?;
    let waiters =
        client.nodes.iter().map(|node| noticed(node.index, node.client.claims.add_waiter(*claim.owner(), name)));
    let mut notices: FuturesUnordered<_> = waiters.collect();
    let mut turn = Turn::new(client, claim);

    loop {
        turn.ask_where_due();
        if turn.may_confirm() {
            match confirm(client, claim, &mut turn.places).await? {
                Some(grant) => return Ok(grant),
                None => turn.round_lost(),
            }
            continue;
        }

        if let Some(error) = turn.outage() {
            return Err(error);
        }

        let wake_at = turn.wake_at();
        tokio::select! {
            Some((node, waiter, notice)) = notices.next() => {
                notices.push(noticed(node, waiter));
                turn.noticed(node, notice);
            }
            Some((node, answer)) = turn.asked.next(), if !turn.asked.is_empty() => turn.answered(node, answer),
            () = client.clock.sleep_until(wake_at) => {}
        }
    }
}

async fn noticed(node: usize, waiter: Arc<Waiter>) -> (usize, Arc<Waiter>, Notice) {
    let notice = waiter.notice().await;
    (node, waiter, notice)
}

/// The state of a waiter until its turn.
struct Turn<'a> {
    client: &'a QuorumClient,
    claim: &'a Claim,
    places: Places,
    asked: FuturesUnordered<PendingPlace<'a>>,
    trails: Trails<'a>,
    requests: Vec<PlaceRequest>,
    pause_until: Moment,
    outage: OutageTimer,
}

/// The last request to one server for a place.
#[derive(Debug, Default)]
struct PlaceRequest {
    under_way: bool,
    /// A message or a lost round has changed the place since the request was sent, so its answer may be out of date.
    outdated: bool,
    failure: Option<Failure>,
}

impl<'a> Turn<'a> {
    fn new(client: &'a QuorumClient, claim: &'a Claim) -> Self {
        let known = client.places().get(claim.owner()).cloned();
        Self {
            client,
            claim,
            places: known.unwrap_or_else(|| new_places(client, claim, 0)),
            asked: FuturesUnordered::new(),
            trails: Trails::new(claim, client.quorum),
            requests: client.nodes.iter().map(|_| PlaceRequest::default()).collect(),
            pause_until: Moment::default(),
            outage: OutageTimer::default(),
        }
    }

    /// Asks every server that gave no place, or whose vote is about to end.
    fn ask_where_due(&mut self) {
        let now = self.client.clock.now();
        for (node, (request, place)) in self.requests.iter_mut().zip(&self.places.at).enumerate() {
            if !request.under_way && place.due().is_some_and(|due| due <= now) {
                (request.under_way, request.outdated) = (true, false);
                self.asked.push(ask_for_place(self.client, node, self.claim, &self.places, self.trails.share()));
            }
        }
    }

    fn has_quorum(&self, now: Moment) -> bool {
        self.places.votes(now) >= self.client.quorum.needed()
    }

    fn may_confirm(&self) -> bool {
        let now = self.client.clock.now();
        now >= self.pause_until && self.has_quorum(now)
    }

    /// The tickets bring split votes together. The random pause keeps two waiters from trying at the same time again.
    fn round_lost(&mut self) {
        self.requests.iter_mut().for_each(|request| request.outdated = true);
        self.pause_until = self.client.clock.now().after(self.client.quorum.node_limit.mul_f64(jitter()));
        if let Some(known) = self.client.places().get_mut(self.claim.owner()) {
            *known = self.places.clone();
        }
    }

    /// The error if no quorum answers for too long. A permanent failure, such as a closed store or missing
    /// permissions, is an error at once (C4).
    fn outage(&mut self) -> Option<Error> {
        let failures: Vec<_> = self
            .requests
            .iter()
            .enumerate()
            .filter_map(|(node, request)| Some((node, request.failure.clone()?)))
            .collect();
        if failures.len() <= self.client.quorum.spare() {
            self.outage.reset();
            return None;
        }
        let is_long = self.outage.note_failure(self.client.clock.now());
        let passes = failures.iter().all(|(_, failure)| failure.kind == ErrorKind::Unavailable);
        (!passes || is_long).then(|| self.client.failed(Operation::Wait, Some(self.claim.name()), &failures))
    }

    fn wake_at(&self) -> Moment {
        let idle = self.requests.iter().zip(&self.places.at).filter(|(request, _)| !request.under_way);
        let due = idle.filter_map(|(_, place)| place.due()).min();
        let paused = self.has_quorum(self.client.clock.now()).then_some(self.pause_until);
        [due, self.outage.bridged_until(), paused].into_iter().flatten().min().unwrap_or(Moment::END)
    }

    fn noticed(&mut self, node: usize, notice: Notice) {
        self.requests[node].outdated = true;
        self.places.at[node] = match notice {
            Notice::HandedOver => new_vote(self.client, self.claim, node),
            Notice::ClaimAgain => Place::None(self.client.clock.now()),
        };
    }

    fn answered(&mut self, node: usize, answer: Result<Answer, Failure>) {
        self.places.at[node] = match place(self.client, self.claim, node, answer.as_ref()) {
            // The reply may be older than a vote. A waiter that accepted it would sleep although it has that vote.
            Place::Queued if self.requests[node].outdated => Place::None(self.client.clock.now()),
            place => place,
        };
        self.requests[node] = PlaceRequest { failure: answer.err(), ..PlaceRequest::default() };
    }
}
