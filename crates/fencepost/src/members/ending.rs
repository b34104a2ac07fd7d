//! Watches the lease of a shard, which the program holds, and tells how it ends.

use std::time::Duration;

use fencepost_core::{claim::LossReason, clock};

use crate::client::{
    Client,
    watchdog::{Dropped, LeaseState},
};

/// The pause before a shard is handed out again after a panic, so that work which always panics is no busy loop.
const PAUSE_AFTER_PANIC: Duration = Duration::from_secs(1);

/// How the lease of a shard has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// The lease was lost, or a panic has dropped it.
    Accident,
    /// The program has released or dropped it.
    Deliberate,
}

/// Calls `report` when the lease ends. Drop the future once the shard is taken care of, or it may warn that it is not.
pub(super) async fn watch(client: &Client, lease: &LeaseState, report: impl FnOnce(Ending)) {
    let lock = lease.claim.name().masked();
    match (lease.lost().await, lease.dropped()) {
        (LossReason::Closed, None) => report(Ending::Deliberate),
        (LossReason::Closed, Some(Dropped::Normally)) => {
            report(Ending::Deliberate);
            // A task that returns an error drops its lease too. The program has one TTL to call `lost`.
            clock::sleep(&*client.clock, lease.claim.ttl.get()).await;
            tracing::warn!(
                "{lock} has no owner, because this program has dropped its lease; call `Shards::lost` to get it back, \
                 or `release` the lease if the shard is meant to stay free"
            );
        }
        (LossReason::Closed, Some(Dropped::InPanic)) => {
            tracing::warn!("a panic has dropped the lease of {lock}; this member asks for the shard again");
            clock::sleep(&*client.clock, PAUSE_AFTER_PANIC).await;
            report(Ending::Accident);
        }
        (reason, _) => {
            tracing::info!("the lease of {lock} is lost: {}", lease.explain(&reason));
            report(Ending::Accident);
        }
    }
}
