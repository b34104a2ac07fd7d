//! Takes a lock by a round of requests to all servers.
//!
//! The fast path is a round of plain `SET NX`, the general one is a round of scripts, and [`path_of`] chooses.

use std::{collections::HashMap, sync::Arc};

use fencepost_core::{
    backoff::jitter,
    claim::{Claim, Claimed, Contention, Patience},
    claim_path::{ClaimPath, PathChoice},
    clock::Sent,
    error::Error,
    exchange::Trail,
    future::boxed,
    quorum::{Defeat, Verdict},
};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    client::{QuorumClient, only_exclusive},
    node::{Answer, Node},
    rounds::{self, Answers, contention, granted, retract, trace_of_claim, trace_of_set, undecided},
    voting,
    won_round::WonRound,
};
use crate::{claims::Messages, connection::set::SetIfFree, record};

/// How many rounds a claim that does not wait tries while the votes are split.
const ROUNDS: usize = 4;

/// The outcome of a round.
enum Tried {
    Decided(Claimed),
    /// Several clients have got some votes, and perhaps none has a quorum.
    Split(Contention),
}

/// The state of a client at the moment of a claim.
#[derive(Clone, Copy)]
struct Situation {
    /// A fence needs the server's time, which `SET NX` does not return.
    is_fenced: bool,
    /// `SET NX` fails for a holder that repeats its claim, which would then queue.
    holds_already: bool,
}

fn path_of(Situation { is_fenced, holds_already }: Situation, choice: PathChoice) -> ClaimPath {
    if is_fenced || holds_already { ClaimPath::General } else { choice.fast_if(true) }
}

/// Takes the lock, or a place in the queue.
pub(super) async fn claim(client: &QuorumClient, claim: &Claim, patience: Patience) -> Result<Claimed, Error> {
    only_exclusive(&claim.holding)?;
    let joining = (patience == Patience::Queue).then(|| client.admission.joining.get(claim.name()));
    let _turn = if let Some(joining) = &joining { joining.0.acquire().await.ok() } else { None };
    let mut rounds = 1;
    loop {
        match try_round(client, claim, patience).await? {
            Tried::Decided(claimed) => return Ok(claimed),
            Tried::Split(busy) if rounds == ROUNDS => return Ok(Claimed::Busy(busy)),
            // If all clients took a split vote for "busy", a job that starts on several hosts at once would run on
            // none.
            Tried::Split(_) => sleep(client.quorum.node_limit.mul_f64(jitter())).await,
        }
        rounds += 1;
    }
}

async fn try_round(client: &QuorumClient, claim: &Claim, patience: Patience) -> Result<Tried, Error> {
    if patience == Patience::Queue {
        client.listen(); // a waiter needs messages, and connecting takes as long as the round
    }
    if client.nodes.iter().any(|node| node.connection.is_open() && node.connection.is_idle()) {
        boxed(client.check_connections()).await;
    }

    let admitted = client.admission.claims.acquire().await;
    let round = client.rounds.next(claim.owner());
    let situation = Situation { is_fenced: client.is_fenced(), holds_already: client.won(claim.owner()).is_some() };
    if path_of(situation, client.choice) == ClaimPath::General {
        let (asked, verdict, answers) = ask_once(client, claim, round).await;
        drop(admitted);
        return match (verdict, patience) {
            (Verdict::Lost(Defeat::Outvoted), Patience::Queue) => {
                boxed(voting::join_queues(client, claim, round)).await.map(Tried::Decided)
            }
            _ => answered_once(client, claim, round, asked, verdict, answers).await,
        };
    }

    let entry = Arc::new(key_and_record(client, claim, round));
    let ttl = claim.ttl;
    let ask = |node: Arc<Node>, trails: Arc<[Trail]>| {
        let entry = entry.clone();
        Some(async move {
            let (key, record) = &*entry;
            node.set(SetIfFree { key, record, ttl }, &trails[node.index]).await
        })
    };

    let (sent, verdict, answers) = rounds::run(client, claim, ask, |taken| *taken).await;
    match (verdict, patience) {
        (Verdict::Won { ttl }, _) => {
            let grant = granted(client, claim, WonRound::by_claims(round, &answers), (sent, ttl), std::iter::empty())?;
            Ok(Tried::Decided(Claimed::Granted(grant)))
        }
        (Verdict::Lost(Defeat::Outvoted), Patience::Once) => {
            let (sent, verdict, answers) = boxed(ask_once(client, claim, round)).await;
            drop(admitted); // the next step waits for a server that is silent
            boxed(answered_once(client, claim, round, sent, verdict, answers)).await
        }
        (Verdict::Lost(Defeat::Outvoted), Patience::Queue) => {
            drop(admitted); // the next step may wait for the connections for messages
            boxed(voting::join_queues(client, claim, round)).await.map(Tried::Decided)
        }
        (Verdict::Lost(defeat), _) => {
            boxed(retract(client, claim, round, &answers, trace_of_set)).await;
            Err(undecided(client, defeat, claim, &answers))
        }
    }
}

fn key_and_record(client: &QuorumClient, claim: &Claim, round: u64) -> (String, String) {
    // The keys and the channel are the same for all servers.
    let Some(node) = client.nodes.first() else { return Default::default() };
    let json = node.client.details(&claim.claimant);
    let value = record::unqueued(claim.owner(), claim.ttl, round, &json);
    (node.client.keys.lock(claim.name()), value)
}

/// Asks each server once. The answer is a grant if the lock is free and has no live waiters, or if this claim holds it
/// already. Otherwise it names the holder.
async fn ask_once(client: &QuorumClient, claim: &Claim, round: u64) -> (Sent, Verdict, Answers<Answer>) {
    let shared = Arc::new(claim.clone());
    let ask = |node: Arc<Node>, trails: Arc<[Trail]>| {
        let claim = shared.clone();
        Some(async move { node.claim(&claim, "once", round, round, Messages::Received, &trails[node.index]).await })
    };
    rounds::run(client, claim, ask, |answer| matches!(answer, Answer::Granted(_))).await
}

async fn answered_once(
    client: &QuorumClient,
    claim: &Claim,
    round: u64,
    sent: Sent,
    verdict: Verdict,
    answers: Answers<Answer>,
) -> Result<Tried, Error> {
    let defeat = match verdict {
        Verdict::Won { ttl } => {
            let won = WonRound::by_claims(round, &answers);
            let known = answers.into_iter().flatten().filter_map(|answer| match answer {
                Ok(Answer::Granted(known)) => Some(known),
                _ => None,
            });
            return Ok(Tried::Decided(Claimed::Granted(granted(client, claim, won, (sent, ttl), known)?)));
        }
        Verdict::Lost(defeat) => defeat,
    };

    retract(client, claim, round, &answers, trace_of_claim).await;
    learn_uptimes(client, &answers).await;
    match defeat {
        Defeat::Outvoted if is_split(client, claim, &answers) => Ok(Tried::Split(contention(&answers))),
        Defeat::Outvoted => Ok(Tried::Decided(Claimed::Busy(contention(&answers)))),
        defeat => Err(undecided(client, defeat, claim, &answers)),
    }
}

/// A round learns the uptime only of the servers that vote for the claim. This asks the others that have answered.
async fn learn_uptimes(client: &QuorumClient, answers: &Answers<Answer>) {
    let answered = answers.iter().zip(&client.nodes).filter(|(answer, _)| matches!(answer, Some(Ok(_))));
    let _ = timeout(client.quorum.node_limit, join_all(answered.map(|(_, node)| node.eligibility()))).await;
}

/// Whether no claim has the votes of a quorum. The vote of a server that has just restarted is ignored.
fn is_split(client: &QuorumClient, claim: &Claim, answers: &Answers<Answer>) -> bool {
    let mut votes = HashMap::<_, usize>::new();
    let longest = client.guard.span(claim.ttl.get());
    let counted = answers.iter().zip(&client.nodes).filter(|(_, node)| node.restarted_recently(longest).is_none());
    for answer in counted.filter_map(|(answer, _)| answer.as_ref()?.as_ref().ok()) {
        let voted_for = match answer {
            Answer::Busy(busy) | Answer::Queued(busy) => busy.holder.as_ref().and_then(|holder| holder.owner),
            Answer::Granted(_) | Answer::Vote => Some(*claim.owner()),
        };
        *votes.entry(voted_for).or_default() += 1;
    }
    votes.values().all(|votes| *votes < client.quorum.needed())
}
