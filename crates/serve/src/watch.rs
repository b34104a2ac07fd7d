//! Shows holders and waiters: for one lock, and as a stream of changes.

use std::sync::Arc;

use axum::{Json, extract::State, response::IntoResponse};
use fencepost::claim::LockState;
use tokio::sync::broadcast;

use crate::{
    app::App,
    auth::Access,
    events,
    input::{Name, Named},
    problem::Problem,
    view::Lock,
};

/// Show who holds a lock and who waits for it
#[utoipa::path(get, path = "/v1/locks/{name}", tag = "watch",
    params(Named),
    responses(
        (status = 200, description = "The lock; a free lock has neither holders nor waiters", body = Lock),
        Problem,
    ))]
pub(crate) async fn who(State(app): State<Arc<App>>, Name(name): Name) -> Result<Json<Lock>, Problem> {
    let state = app.locks.store().inspect(Some(&name)).await?.pop();
    let free = || LockState { name, holders: Vec::new(), waiters: Vec::new() };
    Ok(Json(Lock::of(&state.unwrap_or_else(free))))
}

/// Watch all locks
///
/// The answer is a stream of events. `snapshot` comes first and has all locks and the last changes. Each `change` after
/// it is one change. If a client reads too slowly, another `snapshot` replaces the changes that it missed.
#[utoipa::path(get, path = "/v1/events", tag = "watch",
    responses(
        (status = 200, content_type = "text/event-stream", body = String,
            description = "Events whose data are a `Snapshot`, or an `Event` for `change`"),
        Problem,
    ))]
pub(crate) async fn events(State(app): State<Arc<App>>, access: Access) -> Result<impl IntoResponse, Problem> {
    app.stopping.refuse()?;
    tokio::select! {
        can_list = app.watcher.can_list(app.locks.clock().now()) => can_list?,
        _ = app.stopping.begun() => return Err(Problem::stopping()),
    }

    Ok(events::stream_kept_alive(move |client| async move {
        tokio::select! {
            () = app.watcher.until_up_to_date(app.locks.clock().now()) => {}
            _ = app.stopping.begun() => return,
        }

        loop {
            let (snapshot, mut changes) = app.watcher.subscribe(&app.locks, &app.config, &access);
            client.send("snapshot", &snapshot).await;
            loop {
                let next = tokio::select! {
                    next = changes.recv() => next,
                    _ = app.stopping.begun() => return,
                };
                match next {
                    Ok(event) if access.sees(&event.name) => client.send("change", &*event).await,
                    Ok(_) => {}
                    Err(broadcast::error::RecvError::Lagged(_)) => break,
                    Err(broadcast::error::RecvError::Closed) => return,
                }
            }
        }
    }))
}
