//! Reads the header by which a client marks its retries.

use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};

use crate::failure::Failure;

/// The value of `Idempotency-Key`. A request without one gets 400.
pub struct IdempotencyKey(pub String);

impl<S: Sync> FromRequestParts<S> for IdempotencyKey {
    type Rejection = Failure;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Failure> {
        let key = request.headers.get("idempotency-key").and_then(|key| key.to_str().ok());
        let key = key.filter(|key| !key.is_empty()).map(|key| Self(key.to_owned()));
        key.ok_or(Failure::Refused(StatusCode::BAD_REQUEST, "send the header Idempotency-Key"))
    }
}
