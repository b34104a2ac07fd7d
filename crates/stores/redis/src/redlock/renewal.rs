//! Renewing leases: a round for each, and one command to each server for many.

use std::sync::Arc;

use fencepost_core::{
    claim::{Claim, LossReason, Renewal},
    clock::{Sent, wall_unix_ms},
    error::{Error, Operation},
    quorum::{Event, Round, Verdict, Vote},
    task,
};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};

use super::{client::QuorumClient, node::Node, won_round::WonRound};
use crate::{
    failure::{self, Failure},
    renewal::BATCH,
};

/// Renews claims.
pub(super) async fn renew(client: &QuorumClient, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Error>> {
    let batches = join_all(claims.chunks(BATCH).map(|batch| renew_batch(client, batch)));
    batches.await.into_iter().flatten().collect()
}

async fn renew_batch(client: &QuorumClient, claims: &[Arc<Claim>]) -> Vec<Result<Renewal, Error>> {
    let Some(first) = client.nodes.first() else { return Vec::new() };
    let renewing = client.renewals.begin(claims);
    let _admitted = client.admission.renewals.admit(claims).await;
    let keys: Arc<[String]> = claims.iter().map(|claim| first.client.keys.lock(claim.name())).collect();
    let arguments = claims.iter().flat_map(|claim| {
        [
            claim.owner().to_string(),
            claim.ttl.millis().to_string(),
            client.won(claim.owner()).map_or(0, |won| won.round).to_string(),
        ]
    });

    let arguments: Arc<[String]> = arguments.collect();
    let sent = Sent::now(&*client.clock);
    let mut leases: Vec<_> = claims.iter().map(|_| LeaseRound::new(Round::begin(client.quorum, sent))).collect();

    let asked = client.nodes.iter().map(|node| {
        let node = node.clone();
        let keys = keys.clone();
        let arguments = arguments.clone();
        async move {
            let answer = node.renew(&keys, &arguments).await;
            let eligibility = node.eligibility().await;
            (node, answer, eligibility)
        }
    });

    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut answered = Vec::new();
    let limit = tokio::time::sleep(client.quorum.node_limit);
    tokio::pin!(limit);

    while leases.iter().any(|lease| lease.is_open(client.quorum.spare())) {
        let answer = tokio::select! {
            biased;
            answer = asked.next() => answer,
            () = &mut limit => None,
        };
        let now = client.clock.now();

        match answer {
            Some((node, Ok(words), eligibility)) => {
                for ((lease, claim), word) in leases.iter_mut().zip(claims).zip(&words) {
                    let longest = client.guard.span(claim.ttl.get());
                    let counts = eligibility.is_some_and(|eligibility| eligibility.counts(now, longest));
                    lease.note(&node, claim, word);
                    if !counts {
                        lease.failures.extend(node.restarted_recently(longest).map(|young| (node.index, young)));
                    }

                    let vote = match &**word {
                        "renewed" | "persisted" if counts => Vote::For { ttl: claim.ttl.get() },
                        "taken" | "deleted" => Vote::Against,
                        _ => Vote::Unknown,
                    };
                    lease.round.on(now, Event::Voted { node: node.index, vote });
                }
                answered.push((node, words));
            }
            Some((node, Err(failure), _)) => {
                for lease in &mut leases {
                    lease.round.on(now, Event::Voted { node: node.index, vote: Vote::Unknown });
                    lease.failures.push((node.index, failure.clone()));
                }
            }
            None => {
                for lease in &mut leases {
                    lease.round.on(now.max(lease.round.limit()), Event::Tick);
                }
                break;
            }
        }
    }

    let of_another_process = WonRound::by_another_process(wall_unix_ms(&*client.clock));
    let won = leases.iter().enumerate().filter(|(_, lease)| lease.is_won());
    let won: Vec<_> =
        won.map(|(place, _)| (place, client.won(claims[place].owner()).unwrap_or(of_another_process))).collect();
    let restore = async move |(node, words): (Arc<Node>, Vec<String>)| {
        // "taken" may mean the vote of a waiter that asked the server first after it lost its data.
        let missing = won.iter().copied().filter(|(place, _)| matches!(&*words[*place], "deleted" | "taken"));
        renewing.restore(&node, missing.collect()).await;
    };
    let unfinished = client.unfinished.subscribe();

    task::spawn(async move {
        let _unfinished = unfinished;
        for answer in answered {
            restore(answer).await;
        }
        while let Some((node, answer, _)) = asked.next().await {
            if let Ok(words) = answer {
                restore((node, words)).await;
            }
        }
    });
    leases.into_iter().zip(claims).map(|(lease, claim)| lease.renewal(client, claim)).collect()
}

/// The round of one lease.
struct LeaseRound {
    round: Round,
    taken: usize,
    deleted: usize,
    failures: Vec<(usize, Failure)>,
}

impl LeaseRound {
    fn new(round: Round) -> Self {
        Self { round, taken: 0, deleted: 0, failures: Vec::new() }
    }

    /// Records one server's reply, apart from its vote.
    fn note(&mut self, node: &Node, claim: &Claim, word: &str) {
        match word {
            "taken" => self.taken += 1,
            "deleted" => self.deleted += 1,
            "foreign" => self.failures.push((node.index, failure::foreign())),
            "persisted" => tracing::warn!(
                lock = %claim.name().masked(), node = %node.address,
                "somebody removed the expiry of the lock's key, perhaps with PERSIST; the renewal has set it again"
            ),
            _ => {}
        }
    }

    /// Whether further answers matter. A round that is not won can still turn out to be a loss for certain (L1).
    fn is_open(&self, spare: usize) -> bool {
        self.round.settled().is_none() || !self.is_won() && (1..=spare).contains(&(self.taken + self.deleted))
    }

    fn is_won(&self) -> bool {
        matches!(self.round.settled(), Some(Verdict::Won { .. }))
    }

    fn renewal(self, client: &QuorumClient, claim: &Claim) -> Result<Renewal, Error> {
        match self.round.settled() {
            Some(Verdict::Won { ttl }) => {
                let ttl = client.quorum.drift.granted(ttl);
                Ok(Renewal::Renewed { counted_from: self.round.sent(), ttl })
            }
            // No quorum can have the lease any more. With fewer such replies it is no loss, and the watchdog tries
            // again until the deadline.
            _ if self.taken + self.deleted > client.quorum.spare() => {
                let taken = self.taken > self.deleted;
                Ok(Renewal::Lost(if taken { LossReason::TakenOver } else { LossReason::Deleted }))
            }
            _ => Err(client.failed(Operation::Renew, Some(claim.name()), &self.failures)),
        }
    }
}
