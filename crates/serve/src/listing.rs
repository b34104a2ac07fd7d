//! The list of locks: one page, or all pages as one streamed array.

use std::sync::Arc;

use axum::{
    Json,
    body::Body,
    extract::{RawQuery, State},
    response::{IntoResponse, Response},
};
use fencepost::{
    Error, LockName,
    claim::LockState,
    store::{PageRequest, Pages},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::header;
use utoipa::IntoParams;

use crate::{app::App, auth::Access, problem::Problem, rewriting, view::Lock};

const MAX_LIMIT: usize = 10_000;

#[derive(Debug, Default, IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Only names that begin with this text.
    prefix: Option<String>,
    /// Only names after this one, in the order of their bytes.
    #[param(value_type = Option<String>, max_length = 512)]
    after: Option<LockName>,
    /// The most locks in the answer. The default is all of them.
    #[param(minimum = 1, maximum = 10000)]
    limit: Option<usize>,
}

/// List the locks that somebody holds or waits for
#[utoipa::path(get, path = "/v1/locks", tag = "watch", params(Filter),
    responses(
        (status = 200, description = "The locks, sorted by name", body = Vec<Lock>,
            headers(("Link" = String, description = "The URL of the next page, if there is one"))),
        Problem,
    ))]
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    access: Access,
    RawQuery(query): RawQuery,
) -> Result<impl IntoResponse, Problem> {
    let (filter, warning) = Filter::parse(&query.unwrap_or_default())?;
    let prefix = filter.prefix.unwrap_or_default();
    // One more lock shows whether there is a next page.
    let first =
        PageRequest::new(filter.limit.map_or(usize::MAX, |limit| limit + 1)).prefix(&prefix).after(filter.after);
    let pages = Pages::new(app.locks.store().clone(), first);
    let response = match filter.limit {
        Some(limit) => one_page(pages, &access, &prefix, limit).await?,
        None => all_pages(pages, access).await?,
    };
    Ok((warning.map(|warning| [(rewriting::HEADER, warning)]), response))
}

impl Filter {
    /// Also returns a warning about unknown parameters, which have no effect.
    fn parse(query: &str) -> Result<(Self, Option<&'static str>), Problem> {
        let mut filter = Self::default();
        let mut warning = None;
        for (key, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*key {
                "prefix" => filter.prefix = Some(value.into()),
                "after" if value.is_empty() => {}
                "after" => {
                    filter.after = Some(LockName::kept(value).map_err(|error| Problem::field(key, error.to_string()))?);
                }
                "limit" => {
                    let limit = value.parse().ok().filter(|limit| (1..=MAX_LIMIT).contains(limit));
                    let refused = || Problem::field(key, format!("write a number from 1 to {MAX_LIMIT}"));
                    filter.limit = Some(limit.ok_or_else(refused)?);
                }
                _ => warning = Some("an unknown parameter was ignored; this request takes prefix, after and limit"),
            }
        }

        Ok((filter, warning))
    }
}

async fn one_page(mut pages: Pages, access: &Access, prefix: &str, limit: usize) -> Result<Response, Error> {
    let mut locks = Vec::new();
    while locks.len() <= limit
        && let Some(page) = pages.next().await?
    {
        locks.extend(page.locks.into_iter().filter(|lock| access.sees(lock.name.as_str())));
    }
    // The store's own cursor can be a name that this client may not see.
    let link = (locks.len() > limit).then(|| {
        let pairs = [("prefix", prefix), ("limit", &limit.to_string()), ("after", locks[limit - 1].name.as_str())];
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        [(header::LINK, format!("<?{query}>; rel=\"next\""))]
    });
    Ok((link, Json(locks.iter().take(limit).map(Lock::of).collect::<Vec<_>>())).into_response())
}

/// If a later page fails, the connection ends before the array does.
async fn all_pages(mut pages: Pages, access: Access) -> Result<Response, Error> {
    let mut separator = "";
    let mut elements = move |locks: Vec<LockState>| {
        let mut text = String::new();
        for lock in locks.iter().filter(|lock| access.sees(lock.name.as_str())) {
            text.push_str(std::mem::replace(&mut separator, ","));
            text.push_str(&serde_json::to_string(&Lock::of(lock)).unwrap_or_default()); // strings and numbers
        }
        text
    };

    let first = pages.next().await?.unwrap_or_default();
    let start = format!("[{}", elements(first.locks));
    let body = if first.next.is_none() {
        Body::from(start + "]")
    } else {
        let rest = stream::try_unfold(pages, async |mut pages| {
            Ok::<_, Error>(pages.next().await?.map(|page| (page.locks, pages)))
        });
        Body::from_stream(stream::iter([Ok(start)]).chain(rest.map_ok(elements)).chain(stream::iter([Ok("]".into())])))
    };
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}
