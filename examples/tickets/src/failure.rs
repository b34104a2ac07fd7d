//! Turns errors into responses. A response asks for a retry only if that cannot repeat the work.

use std::time::Duration;

use axum::{
    http::{StatusCode, header::RETRY_AFTER},
    response::{IntoResponse, Response},
};
use fencepost::{ErrorKind, error::Applied};

#[derive(Debug)]
pub enum Failure {
    /// The request itself is at fault, or conflicts with another.
    Refused(StatusCode, &'static str),
    /// The client may try again after this time.
    RateLimited(Duration),
    /// The request has changed nothing.
    TryAgain(anyhow::Error),
    /// The request may have taken effect.
    Unknown(anyhow::Error),
}

impl From<fencepost::Error> for Failure {
    fn from(error: fencepost::Error) -> Self {
        match error.kind() {
            ErrorKind::InvalidInput => Self::Refused(StatusCode::BAD_REQUEST, "the key is too long or not valid"),
            ErrorKind::Mismatch => Self::Refused(StatusCode::UNPROCESSABLE_ENTITY, "this conflicts with stored data"),
            ErrorKind::ResultNotKept => Self::Refused(StatusCode::GONE, "the work is done, but its result is gone"),
            ErrorKind::Busy | ErrorKind::Unavailable | ErrorKind::LateGrant => Self::TryAgain(error.into()),
            ErrorKind::Lost(_) | ErrorKind::Closed if error.applied() == Applied::No => Self::TryAgain(error.into()),
            _ => Self::Unknown(error.into()),
        }
    }
}

impl From<fencepost::sqlx::Error> for Failure {
    fn from(error: fencepost::sqlx::Error) -> Self {
        match error.status() {
            400 => Self::Refused(StatusCode::BAD_REQUEST, "the key is too long or not valid"),
            409 => Self::Refused(StatusCode::CONFLICT, "a request with this key is under way"),
            410 => Self::Refused(StatusCode::GONE, "the work is done, but its result is gone"),
            422 => Self::Refused(StatusCode::UNPROCESSABLE_ENTITY, "another request has used this key"),
            503 => Self::TryAgain(error.into()),
            _ => Self::Unknown(error.into()),
        }
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        fencepost::sqlx::Error::from(error).into()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        match self {
            Self::Refused(status, reason) => (status, reason).into_response(),
            Self::RateLimited(pause) => {
                let seconds = pause.as_secs().saturating_add(1);
                (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, seconds)], "too many requests").into_response()
            }
            Self::TryAgain(error) => {
                tracing::warn!("{error:#}");
                (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, 1)], "try again").into_response()
            }
            Self::Unknown(error) => {
                tracing::error!("{error:#}");
                (StatusCode::INTERNAL_SERVER_ERROR, "the request may have taken effect").into_response()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use fencepost::Locks;

    use super::*;

    #[tokio::test]
    async fn a_loss_asks_for_no_retry_once_the_work_has_begun() {
        let locks = Locks::open("memory:failure").await.unwrap().fenced().unwrap();
        for finishes in [true, false] {
            let work = locks.lock("shows/1").run(async |lease| {
                locks.store().force(lease.name(), None).await?;
                if finishes { Ok(()) } else { std::future::pending().await }
            });
            assert!(matches!(work.await, Err(Failure::Unknown(_))));
        }
    }
}
