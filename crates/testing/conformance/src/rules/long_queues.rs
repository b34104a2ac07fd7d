//! W3 in a long queue. One client has most of the waiters, so it may not know of another client's waiters between them.

use std::{collections::VecDeque, sync::Arc};

use fencepost_core::{
    capabilities::Order,
    claim::{Claim, Claimed, Grant, Patience},
    error::Error,
    store::Store,
};
use tokio::task::JoinHandle;

use crate::{
    site::{DoesNotApply, Site, Verdict},
    steps::{LONG, SOON, claim, granted, ms, queue, release, store, within},
};

pub async fn w3_a_long_queue_keeps_its_order(site: &dyn Site) -> Verdict {
    let mut queue = LongQueue::form(site).await?;
    while !queue.waiters.is_empty() {
        queue.serve_next().await;
        tokio::time::sleep(ms(5)).await; // for a waiter that the same release woke by mistake
        assert!(queue.waiters.iter().all(|(_, turn)| !turn.is_finished()), "two hold the lock");
    }
    Ok(())
}

pub async fn a_newcomer_to_a_long_queue_learns_who_is_before_it(site: &dyn Site) -> Verdict {
    let mut queue = LongQueue::form(site).await?;
    for hand_overs in [1, 3, 10] {
        let mut fence = None;
        for _ in 0..hand_overs {
            fence = queue.serve_next().await.fence;
        }
        let newcomer = claim("x", LONG);
        let answer = queue.many.claim(&newcomer, Patience::Queue).await.expect("an answer");
        let Claimed::Queued(busy) = answer else { panic!("it is held: {answer:?}") };
        assert_eq!(busy.holder.expect("the answer names the holder").fence, fence);
        let waiters = queue.waiters.len() as u64;
        assert!(busy.ahead.is_none_or(|ahead| ahead == waiters), "{:?} instead of {waiters}", busy.ahead);
        _ = release(&queue.many, &newcomer).await;
    }
    Ok(())
}

/// A claim, and the client that made it.
type Party = (Arc<dyn Store>, Arc<Claim>);

struct LongQueue {
    /// The client that has most of the waiters.
    many: Arc<dyn Store>,
    holder: Party,
    waiters: VecDeque<(Party, JoinHandle<Result<Grant, Error>>)>,
}

impl LongQueue {
    /// Every fifth waiter is the other client's, and every seventh leaves again.
    async fn form(site: &dyn Site) -> Verdict<Self> {
        if site.capabilities().order == Order::None {
            return Err(DoesNotApply("the store promises no order"));
        }

        let many = store(site).await;
        let few = store(site).await;
        let holder = claim("x", LONG);
        let mut waiters = VecDeque::new();
        granted(&few, &holder).await;

        for number in 0..site.crowd().max(20) {
            let client = if number % 5 == 4 { &few } else { &many };
            let claim = claim("x", LONG);
            let turn = queue(client, &claim).await;
            tokio::time::sleep(ms(1)).await; // Redlock cannot order two clients' arrivals within one millisecond
            if number % 7 == 6 {
                turn.abort();
                turn.await.expect_err("it was aborted");
                _ = release(client, &claim).await;
            } else {
                waiters.push_back(((client.clone(), claim), turn));
            }
        }
        Ok(Self { many, holder: (few, holder), waiters })
    }

    async fn serve_next(&mut self) -> Grant {
        let (next, turn) = self.waiters.pop_front().expect("a waiter");
        let (client, held) = std::mem::replace(&mut self.holder, next);
        _ = release(&client, &held).await;
        within(SOON, "the next in the queue has it", turn).await.expect("no panic").expect("a grant")
    }
}
