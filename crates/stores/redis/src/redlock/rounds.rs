//! A round sends one request to every server, and counts the replies as votes. After a lost round, the client deletes
//! its records.
//!
//! # Design
//!
//! **Rounds have numbers, and a server refuses what comes too late.** All rounds of a claim use one owner token (O1),
//! so a late request to withdraw a lost round could destroy the grant of the next one. The number is in the record, and
//! a server withdraws nothing that a later round has confirmed. Rejected: an owner token for each round, since a script
//! passes the owner token from `acquire` to `release`.
//!
//! **The client computes the fence of a grant, and sends it to the servers.** Independent servers have no common
//! counter, but each returns its time and the last fence that it has stored. Rejected: sending the fence only with
//! renewals and the release, since a lock is often released by another process, which does not know the fence.

use std::{future::Future, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Contention, Grant, Holder},
    clock::Sent,
    error::{Applied, Error, ErrorKind, Operation},
    exchange::Trail,
    fence::{
        Fence,
        clock::{Tag, next_by_majority},
    },
    quorum::{Defeat, Event, Round, Verdict, Vote},
    task,
};
use futures_util::future::join_all;

use super::{
    cleanup::{release_again, release_later},
    client::QuorumClient,
    config::STORE,
    listing::is_grant,
    node::{Answer, FenceInputs, Node},
    pending::Target,
    requests::{Requests, Trails},
    won_round::WonRound,
};
use crate::failure::{self, Failure};

/// The answers that came before the verdict, by the index of the server.
pub(super) type Answers<T> = Vec<Option<Result<T, Failure>>>;

/// Sends the request of `ask` to every server, and collects their votes until the verdict. `accepts` says whether an
/// answer is a vote for the claim. A server for which `ask` returns `None` votes against it. The lease counts from the
/// returned moment.
///
/// The requests without an answer go on in the background, so that the client notices a server that does not answer any
/// more. A request that had to wait for a connection ends with the round, or it could be sent long after the release.
pub(super) async fn run<T, F>(
    client: &QuorumClient,
    claim: &Claim,
    ask: impl Fn(Arc<Node>, Arc<[Trail]>) -> Option<F>,
    accepts: fn(&T) -> bool,
) -> (Sent, Verdict, Answers<T>)
where
    T: Send + Sync + 'static,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let trails = Trails::new(claim, client.quorum);
    let ttl = claim.ttl.get();
    let longest = client.guard.span(claim.ttl.get());
    let sent = Sent::now(&*client.clock);
    let mut round = Round::begin(client.quorum, sent);
    let mut asked = Requests::new();
    let mut connecting = Requests::new();

    for node in &client.nodes {
        match ask(node.clone(), trails.share()) {
            Some(request) => {
                let requests = if node.connection.is_open() {
                    &mut asked
                } else {
                    let connection = node.connection.clone();
                    task::spawn(async move { connection.open().await }); // for the next round
                    &mut connecting
                };
                let node = node.clone();

                requests.push(async move {
                    let answer = request.await;
                    let vote = match &answer {
                        Ok(answer) if accepts(answer) => node.vote(ttl, longest).await,
                        Ok(_) => Vote::Against,
                        Err(_) => Vote::Unknown,
                    };
                    (node.index, vote, answer)
                });
            }
            None => {
                round.on(client.clock.now(), Event::Voted { node: node.index, vote: Vote::Against });
            }
        }
    }

    let mut answers: Answers<T> = client.nodes.iter().map(|_| None).collect();
    let limit = tokio::time::sleep(client.quorum.node_limit);
    tokio::pin!(limit);

    let verdict = loop {
        // The servers that were not asked can have decided the round already.
        if let Some(verdict) = round.settled() {
            break verdict;
        }

        let voted = tokio::select! {
            biased;
            Some(voted) = asked.next() => Some(voted),
            Some(voted) = connecting.next() => Some(voted),
            () = &mut limit => None,
        };
        let event = voted.map_or(Event::Tick, |(node, vote, answer)| {
            answers[node] = Some(answer);
            Event::Voted { node, vote }
        });

        // The timer of the runtime can end a moment before the limit on the boot clock.
        let now = client.clock.now();
        let now = if event == Event::Tick { now.max(round.limit()) } else { now };
        round.on(now, event);
    };

    asked.finish_in_background(());
    (sent, verdict, answers)
}

/// What a lost round may have left at a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trace {
    /// Nothing, since the client sent nothing.
    Nothing,
    /// A record: the server answered the last request.
    Record,
    /// Perhaps a record, since a request may still arrive.
    Unclear,
}

/// What a plain `SET NX` may have left.
pub(super) fn trace_of_set(answer: Option<&Result<bool, Failure>>) -> Trace {
    match answer {
        // The server may have refused a repeated request because of its first copy.
        Some(Ok(_)) => Trace::Record,
        Some(Err(failure)) if failure.applied == Applied::No => Trace::Nothing,
        Some(Err(_)) | None => Trace::Unclear,
    }
}

/// What a call of the claim script may have left, together with the round before it.
pub(super) fn trace_of_claim(answer: Option<&Result<Answer, Failure>>) -> Trace {
    match answer {
        Some(Ok(Answer::Busy(_))) => Trace::Nothing,
        Some(Ok(_)) => Trace::Record,
        Some(Err(_)) | None => Trace::Unclear,
    }
}

/// Deletes the records of the rounds up to `round`: now, and in the background where a server does not confirm it in
/// time.
pub(super) async fn retract<T>(
    client: &QuorumClient,
    claim: &Claim,
    round: u64,
    answers: &Answers<T>,
    trace: fn(Option<&Result<T, Failure>>) -> Trace,
) {
    let name = claim.name();
    let owner = claim.owner();
    let limit = client.quorum.node_limit;
    let traces = answers.iter().map(|answer| trace(answer.as_ref()));
    let left = client.nodes.iter().zip(traces).filter(|(_, trace)| *trace != Trace::Nothing);
    join_all(left.map(|(node, trace)| async move {
        let answer = tokio::time::timeout(limit, node.retract(name, owner, round)).await;
        match (answer, trace == Trace::Unclear) {
            (Ok(Ok(_)), false) => {}
            (Ok(Ok(_)), true) => release_again(node, name, owner, round),
            (_, unclear) => release_later(node, name, owner, Target::Rounds(round), claim.ttl.get(), unclear),
        }
    }))
    .await;
}

/// The grant of a won round. `known` has the last fence and the time of each server that granted it.
pub(super) fn granted(
    client: &QuorumClient,
    claim: &Claim,
    won: WonRound,
    (sent, ttl): (Sent, Duration),
    known: impl Iterator<Item = FenceInputs>,
) -> Result<Grant, Error> {
    let known: Vec<_> = known.flatten().collect();
    // While a quorum has the record with its fence, nobody else has had the lock. So a repeated claim keeps the fence
    // (F1).
    let has_quorum = |own: &Fence| known.iter().filter(|at| at.own == Some(*own)).count() >= client.quorum.needed();
    let fence = known.iter().filter_map(|at| at.own).find(has_quorum).or_else(|| {
        let inputs: Vec<_> = known.iter().map(|at| (at.last, at.unix_us)).collect();
        next_by_majority(&inputs, Tag::of(claim.owner()))
    });

    if client.is_fenced() {
        let failure = || failure::clock_shows_no_fence().error(Operation::Claim, Some(claim.name())).in_store(STORE);
        send_fence(client, claim, fence.ok_or_else(failure)?);
    }

    client.note_won(claim.owner(), won.with_fence(fence));
    client.listen();
    Ok(Grant::new(sent, Some(client.quorum.drift.granted(ttl)), fence))
}

/// Sends the fence of a grant to all servers, and does not wait for their answers. The messages leave before this
/// returns, so a server gets them before the release. So the next quorum knows the fence, unless the holder dies at
/// once; then the lock is free only after the TTL, and the clocks put the fences in order.
fn send_fence(client: &QuorumClient, claim: &Claim, fence: Fence) {
    let mut requests = Requests::new();
    for node in &client.nodes {
        let node = node.clone();
        let name = claim.name().clone();
        let owner = *claim.owner();
        requests.push(async move { node.note_fence(&name, &owner, fence).await });
    }
    requests.finish_in_background(());
}

/// The error of a claim that no quorum decided.
pub(super) fn undecided<T>(client: &QuorumClient, defeat: Defeat, claim: &Claim, answers: &Answers<T>) -> Error {
    let name = claim.name();
    match defeat {
        Defeat::TooLate => {
            let message = "a quorum granted the lock so late that the lease had already expired";
            Error::new(ErrorKind::LateGrant, Operation::Claim, message)
                .applied_in_full()
                .advise("use a longer TTL; the client releases this lease")
                .on_lock(name)
                .in_store(STORE)
        }
        Defeat::Outvoted | Defeat::OutOfReach => {
            let longest = client.guard.span(claim.ttl.get());
            let failure = |(node, answer): (usize, &Option<Result<T, Failure>>)| match answer {
                Some(Ok(_)) => Some((node, client.nodes[node].restarted_recently(longest)?)),
                Some(Err(failure)) => Some((node, failure.clone())),
                None => None,
            };
            let failures: Vec<_> = answers.iter().enumerate().filter_map(failure).collect();
            client.failed(Operation::Claim, Some(name), &failures)
        }
    }
}

/// The holder that most servers name, and the most waiters that one of them counts.
pub(super) fn contention(answers: &Answers<Answer>) -> Contention {
    let mut holders: Vec<(usize, &Holder)> = Vec::new();
    let mut ahead = None;
    for answer in answers.iter().flatten().flatten() {
        let (Answer::Busy(busy) | Answer::Queued(busy)) = answer else { continue };
        ahead = ahead.max(busy.ahead);
        let Some(holder) = busy.holder.as_ref().filter(|holder| is_grant(holder)) else { continue };
        match holders.iter_mut().find(|(_, known)| known.owner == holder.owner) {
            Some((count, known)) => {
                *count += 1;
                // A restored record has no fence.
                if known.fence.is_none() {
                    *known = holder;
                }
            }
            None => holders.push((1, holder)),
        }
    }

    let most = holders.into_iter().max_by_key(|(count, _)| *count);
    Contention { holder: most.map(|(_, holder)| holder.clone()), ahead, ..Contention::default() }
}

#[cfg(test)]
mod tests {
    use std::future::{Ready, ready};

    use fencepost_core::{
        claim::Holding,
        limits::Ttl,
        name::{LockName, Namespace},
        owner::Owner,
        url::StoreUrl,
    };
    use fencepost_servers::RedisServer;

    use super::*;
    use crate::redlock::{RedlockConfig, RedlockStore};

    /// The vote of a waiter can lapse just before the client confirms it.
    #[tokio::test]
    #[ignore = "needs Redis"]
    async fn a_round_ends_if_a_majority_is_not_asked() {
        let servers = [(); 3].map(|()| RedisServer::start());
        let hosts = servers.each_ref().map(|server| server.address().to_string()).join(",");
        let config = RedlockConfig::from_url(StoreUrl::parse(&format!("redlock://{hosts}")).unwrap()).unwrap();
        let store = RedlockStore::open(&config, &Namespace::default(), fencepost_core::clock::BootClock::shared())
            .await
            .unwrap();
        let holding = Holding::exclusive(LockName::new("a").unwrap(), Owner::random().unwrap());
        let claim = Claim { holding, ttl: Ttl::DEFAULT, claimant: Arc::default() };
        let ask =
            |node: Arc<Node>, _| -> Option<Ready<Result<(), Failure>>> { (node.index == 0).then(|| ready(Ok(()))) };
        let round = tokio::time::timeout(Duration::from_secs(10), run(&store.client, &claim, ask, |()| true));
        assert_eq!(round.await.expect("the round ends").1, Verdict::Lost(Defeat::Outvoted));
    }
}
