//! Checks each request before its handler runs: its host, its origin, and its token or else its user. It also ends a
//! request whose token is revoked while it is open.
//!
//! # Design
//!
//! **A web page can send requests to services on its reader's own machine.** Two checks stop it. A name in `Host` that
//! is not ours comes from a page whose name was made to point here (DNS rebinding). A foreign `Origin` or
//! `Sec-Fetch-Site` comes from another site's page.

use std::{net::IpAddr, sync::Arc};

use axum::{
    body::{Body, HttpBody},
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use fencepost_core::secret::masked;
use futures_util::StreamExt;
use http::{HeaderValue, Method, header, uri::Authority};

use crate::{
    app::App,
    auth::{Access, header_text, is_forwarded},
    config::Listen,
    connection::Peer,
    problem::{FORBIDDEN, Problem},
    token_file::{HandlesRevocation, Revocation},
};

/// Pages that need no token, since they show no names of locks.
const OPEN: [&str; 4] = ["/", "/healthz", "/readyz", "/openapi.json"];

/// Refuses requests without a permission, and requests from other sites' web pages.
pub(crate) async fn guard(State(app): State<Arc<App>>, mut request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let response = match access(&app, &request) {
        Ok((access, revocation)) => {
            request.extensions_mut().insert(access);
            match revocation {
                Some(revocation) => Box::pin(run_until_revoked(revocation, request, next)).await,
                None => next.run(request).await,
            }
        }
        Err(problem) => problem.into_response(),
    };
    tracing::debug!(target: "fencepost", %method, path = &*masked(&path), status = response.status().as_u16(), "answered");
    response
}

/// A revocation drops the work on a request, as a cancellation does, and cuts off a response that is a stream.
async fn run_until_revoked(revocation: Revocation, mut request: Request, next: Next) -> Response {
    request.extensions_mut().insert(revocation.clone());
    let response = tokio::select! {
        biased;
        response = next.run(request) => response,
        problem = revocation.clone().revoked() => return problem.into_response(),
    };

    let is_stream = response.body().size_hint().exact().is_none();
    if !is_stream || response.extensions().get::<HandlesRevocation>().is_some() {
        return response;
    }
    response.map(|body| Body::from_stream(body.into_data_stream().take_until(revocation.revoked())))
}

fn access(app: &App, request: &Request) -> Result<(Access, Option<Revocation>), Problem> {
    // No web page reaches a Unix socket.
    if let Listen::Tcp(_) = app.config.listen {
        let host = check_host(&app.config.hosts, request)?;
        check_origin(host, request)?;
    }
    let path = request.uri().path();
    if app.config.serves_only_own_user() && !is_open(path) {
        check_user(request)?;
    }
    let Some(tokens) = app.tokens.as_ref().filter(|_| !is_open(path)) else {
        return Ok((Access::default(), None));
    };
    let writes = ![Method::GET, Method::HEAD].contains(request.method());
    let (access, revocation) = tokens.admit(request.headers(), writes)?;
    if access.read_only && writes {
        return Err(Problem::new(FORBIDDEN, "this token is only for reading"));
    }
    Ok((access, Some(revocation)))
}

/// Whether a page needs no token.
pub(crate) fn is_open(path: &str) -> bool {
    OPEN.contains(&path) || path.starts_with("/problems/")
}

fn check_user(request: &Request) -> Result<(), Problem> {
    // A proxy's own user says nothing about its clients.
    if is_forwarded(request.headers()) {
        let message = "a proxy has forwarded this request, and the service has no tokens; start it with --tokens FILE, \
                       or with --no-auth if the proxy authenticates its clients";
        return Err(Problem::new(FORBIDDEN, message));
    }
    let is_stranger = request.extensions().get::<Peer>().is_none_or(|peer| peer.is_stranger);
    if is_stranger && request.uri().path() != "/metrics" {
        let message = "without tokens, the service serves only its own user and root; start it with --tokens FILE, or \
                       with --no-auth if every user of its host may use the store";
        return Err(Problem::new(FORBIDDEN, message));
    }
    Ok(())
}

fn check_host<'a>(ours: &[String], request: &'a Request) -> Result<&'a str, Problem> {
    let stated =
        header_text(request.headers(), header::HOST.as_str()).or_else(|| request.uri().host()).unwrap_or_default();
    if stated.is_empty() {
        return Ok(stated); // a probe of a load balancer: every browser names the host
    }
    let authority: Option<Authority> = stated.parse().ok();
    let host = authority.as_ref().map(Authority::host).unwrap_or_default();
    let is_address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok();
    if is_address || host.eq_ignore_ascii_case("localhost") || ours.iter().any(|name| name.eq_ignore_ascii_case(host)) {
        return Ok(stated);
    }
    Err(Problem::new(FORBIDDEN, format!("{host:?} is not a name of this service; start it with --host {host:?}")))
}

fn check_origin(host: &str, request: &Request) -> Result<(), Problem> {
    let headers = request.headers();
    let is_link = request.method() == Method::GET && header_text(headers, "sec-fetch-mode") == Some("navigate");
    let foreign_site =
        header_text(headers, "sec-fetch-site").is_some_and(|site| !["same-origin", "none"].contains(&site));
    let foreign_origin = headers.get(header::ORIGIN).is_some_and(|origin| !is_of(host, origin));
    let message = "web pages of other sites may not use this service";
    if foreign_site && !is_link {
        return Err(Problem::new(FORBIDDEN, message));
    }
    if foreign_origin {
        let advice = "a proxy must pass on `Host` with its port (nginx: `proxy_set_header Host $http_host`)";
        return Err(Problem::new(
            FORBIDDEN,
            format!("{message}, and `Origin` does not match `Host` {host:?}; {advice}"),
        ));
    }
    Ok(())
}

fn is_of(host: &str, origin: &HeaderValue) -> bool {
    let from = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    from.is_some_and(|(_, from)| from.eq_ignore_ascii_case(host))
}
