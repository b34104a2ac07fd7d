//! What a client's timer sends to `next`, and the step that it gets back.

use std::time::Duration;

use fencepost::scheduler::{self, RemoteTimer};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::view::millis;

/// What your timer remembers. Its times count back from now, so that your clock need not agree with the service's.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Timer {
    /// How long ago the timer started.
    started_ms_ago: u64,
    /// The latest tick for which `begin` has answered, even with `busy`.
    handled_tick_unix_ms: Option<u64>,
    /// The timer's latest run, if it has had one.
    last_run: Option<LastRun>,
    /// How long a tick may wait for your own run of an earlier one. The default is no limit.
    wait_ms: Option<u64>,
}

/// The latest run of a timer.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LastRun {
    /// How long ago it ended.
    ended_ms_ago: u64,
    /// Whether it failed. If so, other hosts get a head start.
    failed: bool,
}

/// What your timer does next.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Step {
    /// Sleep for this time first.
    after_ms: u64,
    /// Then call `begin` with this `tick_unix_ms`. If it is absent, ask `next` again.
    #[serde(skip_serializing_if = "Option::is_none")]
    begin_tick_unix_ms: Option<u64>,
}

impl Timer {
    /// The timer on the service's clock, for a request that arrived at `now_unix_ms`.
    pub(super) fn at(self, now_unix_ms: u64) -> RemoteTimer {
        let last_run = self.last_run.map(|run| scheduler::LastRun {
            ended_unix_ms: now_unix_ms.saturating_sub(run.ended_ms_ago),
            has_failed: run.failed,
        });
        RemoteTimer {
            started_unix_ms: now_unix_ms.saturating_sub(self.started_ms_ago),
            handled_tick_unix_ms: self.handled_tick_unix_ms,
            last_run,
            wait: self.wait_ms.map(Duration::from_millis),
        }
    }
}

impl From<scheduler::Step> for Step {
    fn from(step: scheduler::Step) -> Self {
        match step {
            scheduler::Step::Begin { tick_unix_ms, after } => {
                Self { after_ms: millis(after), begin_tick_unix_ms: Some(tick_unix_ms) }
            }
            scheduler::Step::AskAgain { after } => Self { after_ms: millis(after), begin_tick_unix_ms: None },
        }
    }
}
