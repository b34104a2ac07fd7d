//! Forcing the release of a lock.

use std::sync::Arc;

use axum::{Json, extract::State};
use fencepost::{
    Fence, LockName,
    breaks::{self, Note},
    claim::{Forced, Holding, Mode, Release, Want},
    clock,
};
use fencepost_core::presence::Presence;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    app::App,
    auth::Access,
    connection::Peer,
    input::{Body, FenceInput, Name, Named},
    problem::{BUSY, Problem},
    view::{self, Party},
};

/// Which holder loses the lock, and why.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Break {
    /// Break the lock only if it is held with this fence. So you break the lock of the holder that you saw, and not the
    /// next one's. Send `fence_str`, or the number if your language keeps all its digits.
    #[schema(value_type = Option<FenceInput>)]
    if_fence: Option<Fence>,
    /// Break the lock only for these holders: the `id` of each one that you saw. On stores without fences, this takes
    /// the place of `if_fence`.
    if_holders: Option<Vec<String>>,
    /// Why you break the lock: one line of up to 500 bytes.
    reason: Option<String>,
}

/// Somebody broke a lock.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct BreakRecord {
    /// The name of the lock.
    name: String,
    /// `name` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_name: Option<String>,
    /// Who broke it.
    by: String,
    /// `by` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_by: Option<String>,
    /// When, in milliseconds since 1970.
    at_unix_ms: u64,
    /// Why, if a reason was given.
    reason: Option<String>,
    /// `reason` with `***` for the passwords of URLs, to show to people. It is absent if there is nothing to hide.
    #[serde(skip_serializing_if = "Option::is_none")]
    masked_reason: Option<String>,
    /// The `id` of each holder that lost the lock, while this service remembers its `freed` event.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    holders: Vec<String>,
}

/// The outcome of a break.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Broken {
    /// Whether somebody held the lock.
    broken: bool,
    /// Who held it, if the store knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<Party>,
}

/// Force the release of a lock
///
/// The holder learns that its lease is lost, and the next waiter gets the lock. Waiters keep their places.
#[utoipa::path(post, path = "/v1/locks/{name}/break", tag = "watch", request_body = Option<Break>,
    params(Named),
    responses(
        (status = 200, description = "The specified holder no longer holds the lock", body = Broken),
        Problem,
    ))]
pub(crate) async fn break_lock(
    State(app): State<Arc<App>>,
    Name(name): Name,
    peer: Peer,
    access: Access,
    Body(Break { if_fence, if_holders, reason }): Body<Break>,
) -> Result<Json<Broken>, Problem> {
    let by = peer.described(&access);
    let note = Note::new(reason.as_deref()).map_err(|error| Problem::field("reason", error.to_string()))?.by(&by);
    let answer = match if_holders {
        Some(_) if if_fence.is_some() => return Err(Problem::field("if_holders", "write this or if_fence, not both")),
        Some(seen) => app.break_for(&name, seen, &note).await?,
        None => app.force(&name, if_fence, &note).await?,
    };
    if answer.broken {
        let at = clock::instant(clock::wall_unix_ms(&**app.locks.clock()));
        tracing::warn!(target: "fencepost", lock = &*name.masked(), by, at, reason, "a client broke a lock");
    }
    Ok(Json(answer))
}

/// List who broke locks, when and why
#[utoipa::path(get, path = "/v1/breaks", tag = "watch",
    responses((status = 200, description = "The last 50 breaks, the newest first", body = Vec<BreakRecord>), Problem))]
pub(crate) async fn list_breaks(
    State(app): State<Arc<App>>,
    access: Access,
) -> Result<Json<Vec<BreakRecord>>, Problem> {
    let visible = app.locks.breaks().list().await?.into_iter().filter(|entry| access.sees(&entry.name));
    Ok(Json(visible.map(|entry| BreakRecord { holders: app.watcher.hit_by(&entry), ..entry.into() }).collect()))
}

impl From<breaks::Break> for BreakRecord {
    fn from(breaks::Break { name, by, at_unix_ms, reason, .. }: breaks::Break) -> Self {
        Self {
            masked_name: view::if_masked(&name),
            name,
            masked_by: view::if_masked(&by),
            by,
            at_unix_ms,
            masked_reason: reason.as_deref().and_then(view::if_masked),
            reason,
            holders: Vec::new(),
        }
    }
}

impl App {
    async fn force(&self, name: &LockName, if_fence: Option<Fence>, note: &Note) -> Result<Broken, Problem> {
        match self.locks.breaks().force(name, if_fence, note).await? {
            Forced::Broken(holder) => Ok(Broken { broken: true, holder: holder.as_ref().map(Party::holding) }),
            Forced::NotHeld => Ok(Broken { broken: false, holder: None }),
            Forced::OtherFence(fence) => {
                let now = fence.map_or_else(|| "without a fence".into(), |fence| format!("with fence {fence}"));
                let as_double = |fence: Option<Fence>| fence.map(|fence| fence.get() as f64);
                let is_rounded = as_double(fence) == as_double(if_fence);
                let hint = if is_rounded { "; `if_fence` looks rounded, so send the string `fence_str`" } else { "" };
                Err(Problem::new(BUSY, format!("{name} is held {now}; nothing was changed{hint}")))
            }
        }
    }

    /// Breaks the lock if its holders are exactly those with the ids in `seen`.
    async fn break_for(&self, name: &LockName, mut seen: Vec<String>, note: &Note) -> Result<Broken, Problem> {
        let state = self.locks.store().inspect(Some(name)).await?.pop();
        let holders = state.map(|state| state.holders).unwrap_or_default();
        let Some(first) = holders.first() else { return Ok(Broken { broken: false, holder: None }) };
        seen.sort_unstable();
        let mut now: Vec<_> = holders.iter().map(|holder| view::id_among(holder, &seen)).collect();
        now.sort_unstable();
        if now != seen {
            return Err(Problem::new(BUSY, format!("{name} has other holders now; nothing was changed")));
        }

        // Another client can get the lock between the inspection and the break. The fence or the owner tokens protect
        // that client.
        if let (Mode::Exclusive, Some(fence)) = (first.mode, first.fence) {
            return self.force(name, Some(fence), note).await;
        }

        let owners = holders.iter().map(|holder| holder.owner).collect::<Option<Vec<_>>>();
        // Without TTLs there are no renewals, so a holder would not notice a release by its owner token.
        let Some(owners) = owners.filter(|_| self.locks.capabilities().expires) else {
            return self.force(name, None, note).await;
        };

        let mut broken = false;
        for (holder, owner) in holders.iter().zip(owners) {
            let holding = Holding::one(Want { name: name.clone(), mode: holder.mode }, owner);
            // End the holder's stream also if the caller disconnects or the reply is lost: the store may have released
            // the lock.
            let _stream = Presence::until(|| self.streams.released(name, &owner));
            broken |= self.locks.store().release(&holding).await? == Release::Released;
        }

        if broken {
            self.locks.breaks().record(name, &holders, note).await;
        }
        Ok(Broken { broken, holder: broken.then(|| Party::holding(first)) })
    }
}
