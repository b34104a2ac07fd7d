//! The service's routes. Each handler has its own OpenAPI description.

use std::sync::Arc;

use axum::{Router, body::Bytes, middleware, routing::get};
use http::{Method, Uri, header};
use utoipa_axum::{router::OpenApiRouter, routes};

use crate::{
    app::App,
    batches, cancel, description, elections, force, guard, health, hold, jobs, leases, listing, names, once, page,
    private_routes,
    problem::{self, METHOD, NOT_FOUND, Problem},
    watch,
};

/// Advice for status 405. A mistyped operation becomes a part of the name, so the request reaches the lock's page,
/// which takes only `GET`.
fn wrong_method(method: &Method, uri: &Uri) -> Problem {
    let advice = match names::operations_below(uri.path()) {
        Some(operations) if method == Method::POST && !operations.is_empty() => {
            format!("the path must end with an operation: {}", operations.join(", "))
        }
        _ if method == Method::GET => "use POST (`curl -X POST`)".to_owned(),
        _ => "the header `Allow` names the methods of this page".to_owned(),
    };
    Problem::new(METHOD, format!("{advice}; see /openapi.json for all pages"))
}

pub(crate) fn router(app: Arc<App>) -> Router {
    let (router, paths) = OpenApiRouter::new()
        .routes(routes!(hold::hold))
        .routes(routes!(leases::take))
        .routes(routes!(leases::renew))
        .routes(routes!(leases::check))
        .routes(routes!(leases::release))
        .routes(routes!(batches::several::take_several))
        .routes(routes!(batches::renewing::renew_many))
        .routes(routes!(batches::several::release_several))
        .routes(routes!(cancel::cancel))
        .routes(routes!(elections::lead))
        .routes(routes!(elections::detached::campaign))
        .routes(routes!(elections::detached::renew_leadership))
        .routes(routes!(elections::detached::resign))
        .routes(routes!(elections::list_elections))
        .routes(routes!(elections::show))
        .routes(routes!(elections::leader))
        .routes(routes!(elections::watch))
        .routes(routes!(once::begin))
        .routes(routes!(once::renew))
        .routes(routes!(once::keep))
        .routes(routes!(once::keep_late))
        .routes(routes!(once::leave))
        .routes(routes!(listing::list))
        .routes(routes!(watch::who))
        .routes(routes!(watch::events))
        .routes(routes!(force::break_lock))
        .routes(routes!(force::list_breaks))
        .routes(routes!(jobs::list_jobs))
        .routes(routes!(jobs::show_job))
        .routes(routes!(jobs::pausing::pause_job))
        .routes(routes!(jobs::pausing::resume_job))
        .routes(routes!(jobs::ticks::next_tick))
        .routes(routes!(jobs::ticks::begin_tick))
        .routes(routes!(jobs::ticks::finish_tick))
        .routes(routes!(page::page))
        .routes(routes!(health::healthz))
        .routes(routes!(health::readyz))
        .routes(routes!(health::metrics))
        .routes(routes!(problem::explain))
        .split_for_parts();
    let description = Bytes::from(description::finish(paths));

    router
        .merge(private_routes::routes(&app.config))
        .route("/openapi.json", get(move || async move { ([(header::CONTENT_TYPE, "application/json")], description) }))
        .fallback(async || Problem::new(NOT_FOUND, "see /openapi.json for all pages"))
        .method_not_allowed_fallback(async |method: Method, uri: Uri| wrong_method(&method, &uri))
        // One call for both, since each call adds boxes that every request has to clone. The guard runs first.
        .layer((
            middleware::from_fn_with_state(app.clone(), guard::guard),
            middleware::from_fn_with_state(app.clone(), cancel::unless_cancelled),
        ))
        .with_state(app)
}
