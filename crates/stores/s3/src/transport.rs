//! Sends the requests of `object_store` with the core's HTTP client and TLS policy.
//!
//! # Design
//!
//! **Each refusal becomes a [`Failure`] here.** Rejected: the errors of `object_store`, which have no `Date` and do not
//! tell a missing object from a missing bucket.

use std::sync::Arc;

use async_trait::async_trait;
use fencepost_core::{
    clock::Clock,
    engine::ServerClock,
    error::{Applied, Error, ErrorKind, Operation},
    http::{Http, broken, date, is_server_error, is_turned_away, repeat},
};
use http::{Method, header::SERVER};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper_util::client::legacy::connect::capture_connection;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
    },
};

use crate::failure::{Failure, not_understood};

/// The largest object. The client holds it in memory.
pub(crate) const MAX_OBJECT: usize = 64 << 20;

/// Marks a reply about an object that a lifecycle rule will delete.
#[derive(Clone)]
pub(crate) struct Expires;

#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub(crate) http: Arc<Http<HttpRequestBody>>,
    pub(crate) peer: Peer,
}

#[derive(Clone, Debug)]
pub(crate) enum Peer {
    /// The server of the bucket. Leases end by its time.
    Storage { time: Arc<ServerClock>, clock: Arc<dyn Clock> },
    /// A service that issues credentials.
    Identity,
}

impl Transport {
    pub(crate) async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let is_safe = request.method() == Method::GET || matches!(self.peer, Peer::Identity);
        // Only the metadata service of Azure gets this header. From that of AWS, a 404 means that there is no role.
        let asks_azure = request.headers().contains_key("metadata");
        let is_token_delayed = |failure: &Failure| match (&self.peer, failure.reply()) {
            (Peer::Identity, (404 | 410, _)) => asks_azure,
            (Peer::Identity, (400, code)) => code == "IDPCommunicationError",
            _ => false,
        };
        let is_passing = |reply: &Result<HttpResponse, Failure>| match reply {
            Ok(_) => false,
            Err(failure) if is_token_delayed(failure) => true,
            Err(Failure::Refused { status, .. }) => is_turned_away(*status) || is_safe && is_server_error(*status),
            // Servers close idle connections without notice.
            Err(Failure::Other(error)) => is_safe && error.applied() != Applied::No,
        };
        let reply = repeat(|| self.send_once(request.clone()), is_passing).await;
        reply.map_err(|failure| match self.peer {
            Peer::Storage { .. } => failure,
            Peer::Identity if is_token_delayed(&failure) => token_delayed(&failure).into(),
            Peer::Identity => no_identity(&failure).into(),
        })
    }

    async fn send_once(&self, mut request: HttpRequest) -> Result<HttpResponse, Failure> {
        let timing = match &self.peer {
            Peer::Storage { time, clock } => Some((time, clock, clock.now())),
            Peer::Identity => None,
        };

        let is_put = request.method() == Method::PUT;
        let connection = capture_connection(&mut request);
        let (mut head, body) = self.http.send(request).await?.into_parts();
        let is_success = head.status.is_success();
        // After a refused write, MinIO can close the connection without a header that says so.
        if is_put && !is_success && head.headers.get(SERVER).is_some_and(|server| server == "MinIO") {
            connection.connection_metadata().iter().for_each(|connection| connection.poison());
        }

        let body = match Limited::new(body, MAX_OBJECT).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => return Err(too_large().into()),
            Err(error) => return Err(broken("the server", &*error).into()),
        };
        let failure = (!is_success).then(|| Failure::from_reply(&head, &body));
        // Other refusals can come from a proxy, with its own clock.
        if let Some((time, clock, sent)) = timing.filter(|_| failure.as_ref().is_none_or(Failure::is_conflict)) {
            let date = date(&head.headers).ok_or_else(|| not_understood("the reply has no header `Date`"))?;
            time.observe_date(sent, date.as_secs(), clock.now());
        }

        if head.headers.contains_key("x-amz-expiration") {
            head.extensions.insert(Expires);
        }
        failure.map_or_else(|| Ok(HttpResponse::from_parts(head, body.into())), Err)
    }
}

pub(crate) fn too_large() -> Error {
    let message = format!("the object is larger than the limit of {} MiB", MAX_OBJECT >> 20);
    Error::new(ErrorKind::InvalidInput, Operation::Open, message).not_applied()
}

/// STS could not reach the identity provider, or Azure has no token ready yet. The SDKs of both clouds retry that.
fn token_delayed(failure: &Failure) -> Error {
    let message = format!("the identity service cannot issue credentials at the moment ({failure})");
    Error::new(ErrorKind::Unavailable, Operation::Open, message)
        .not_applied()
        .advise("try again; if this persists, check the identity of this instance and its provider")
}

fn no_identity(failure: &Failure) -> Error {
    let kind = match failure {
        Failure::Refused { status: 400..=404, .. } => ErrorKind::PermissionDenied,
        _ => ErrorKind::Unavailable,
    };
    Error::new(kind, Operation::Open, format!("cannot get the credentials of this instance ({failure})"))
        .not_applied()
        .advise("assign a role or managed identity to it, or give keys in place of `identity=instance`")
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
