//! Finds out whether a call of a store has left a request without an answer. The server may still apply such a request,
//! also after a later one on another connection (C1).
//!
//! # Design
//!
//! **The count is in the thread that polls the call.** Stores repeat requests deep inside a call, which then succeeds.
//! A call that is dropped returns nothing at all. Rejected: a flag in each result, which every function between the
//! connection and the client would have to pass on.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::Pin,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

thread_local! {
    /// Requests minus answers. Only its change during one poll has a meaning.
    static BALANCE: Cell<u32> = const { Cell::new(0) };
}

/// A request on its way. If it is dropped, it stays unanswered.
#[derive(Debug)]
#[must_use = "dropped, the request counts as unanswered"]
pub struct OpenRequest(());

impl OpenRequest {
    /// Call it before the request leaves, in the task that waits for the answer.
    pub fn begin() -> Self {
        BALANCE.set(BALANCE.get().wrapping_add(1));
        Self(())
    }

    /// Ends the wait. The request `is_settled` if the server cannot apply it later: it has answered, or got nothing.
    pub fn end(self, is_settled: bool) {
        BALANCE.set(BALANCE.get().wrapping_sub(is_settled.into()));
    }
}

/// Counts the unanswered requests of some calls.
#[derive(Debug, Default)]
pub struct Unanswered(AtomicU32);

impl Unanswered {
    /// Runs a call, and counts each [`OpenRequest`] that it leaves.
    ///
    /// # Cancel safety
    /// As safe as `call` is. The requests that are on their way count as unanswered.
    pub fn count<F: Future + Unpin>(&self, mut call: F) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            let before = BALANCE.get();
            let poll = Pin::new(&mut call).poll(context);
            self.0.fetch_add(BALANCE.get().wrapping_sub(before), Relaxed);
            poll
        })
    }

    /// Counts one more request.
    pub fn add(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    /// Whether there are any. The count starts again.
    pub fn take(&self) -> bool {
        self.0.swap(0, Relaxed) != 0
    }
}

/// Runs a call. If it leaves at most `harmless` requests without an answer, they do not count.
pub async fn ignoring_up_to<F: Future + Unpin>(harmless: usize, call: F) -> F::Output {
    let unanswered = Unanswered::default();
    let output = unanswered.count(call).await;
    let count = unanswered.0.into_inner();
    if count as usize <= harmless {
        BALANCE.set(BALANCE.get().wrapping_sub(count));
    }
    output
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::task::yield_now;

    use super::*;

    async fn request(is_answered: bool) {
        let request = OpenRequest::begin();
        yield_now().await;
        request.end(is_answered);
    }

    #[tokio::test]
    async fn c1_only_the_call_that_has_repeated_a_request_counts_it() {
        let counts: [Unanswered; 2] = Default::default();
        let repeating = pin!(async {
            request(false).await;
            request(true).await;
        });
        let plain = pin!(request(true));
        tokio::join!(counts[0].count(repeating), counts[1].count(plain));
        assert_eq!(counts.each_ref().map(Unanswered::take), [true, false]);
        assert!(!counts[0].take());
    }

    #[tokio::test]
    async fn c1_a_call_that_is_dropped_leaves_its_request_unanswered() {
        let unanswered = Unanswered::default();
        tokio::select! {
            biased;
            () = unanswered.count(Box::pin(request(true))) => panic!("it needs two polls"),
            () = std::future::ready(()) => {}
        }
        assert!(unanswered.take());
    }
}
