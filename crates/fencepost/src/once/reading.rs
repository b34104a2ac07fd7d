//! Reads the record of a key through an outage of the store. Unlike a cell's own retries, it also ends a retry that
//! hangs, so that the call keeps its wait timeout.

use std::time::Duration;

use fencepost_core::{
    clock,
    error::{Error, Retry},
};

use crate::{client::Client, outage::Outage, request::FIRST_ANSWER_WITHIN};

/// Repeats `read`, which must try only once, for up to `limit`. The first try can take longer than that, so that a slow
/// store still returns a kept result.
pub(super) async fn read_within<T, F: Future<Output = Result<T, Error>>>(
    client: &Client,
    limit: Duration,
    read: impl Fn() -> F,
) -> Result<T, Error> {
    let clock = &*client.clock;
    let began = clock.now();
    let until = began.after(limit);
    let mut outage = Outage::since(began);
    let mut answer = read().await;

    loop {
        let error = match answer {
            Err(error) if error.retry() == Retry::Later && clock.now() < until => error,
            answer => return answer,
        };

        outage.log(&error, clock.now(), &client.outage_warning);
        let left = || until.since(clock.now());
        tokio::select! {
            biased;
            closed = client.closing() => return Err(closed.not_applied()),
            () = clock::sleep(clock, outage.backoff.pause().min(left())) => {}
        }
        answer = clock::within(clock, left().saturating_add(FIRST_ANSWER_WITHIN), read()).await.unwrap_or(Err(error));
    }
}
