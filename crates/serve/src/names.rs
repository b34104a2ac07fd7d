//! Finds the name in a request's path or query.
//!
//! `/v1/locks/orders/1001/hold` means the same as `/v1/locks/orders%2F1001/hold`. The second form also works for names
//! that end like an operation, such as `a/hold`. `/v1/locks/-/hold?name=orders/1001` works for every name, also through
//! proxies and URL libraries that normalize paths.

use http::{Method, Request, Uri};
use percent_encoding::percent_decode_str;

/// Collections whose members have names, and the operations that can follow a name.
const NAMED: [(&str, &[&str]); 4] = [
    ("/v1/locks/", &["hold", "take", "renew", "check", "release", "break"]),
    (ELECTIONS, &["lead", "leader", "events", "campaign", "renew", "resign"]),
    (JOBS, &["next", "begin", "finish", "pause", "resume"]),
    ("/v1/once/", &["begin", "renew", "keep", "keep-late", "leave"]),
];
const JOBS: &str = "/v1/jobs/";
const ELECTIONS: &str = "/v1/elections/";
/// `GET /v1/elections/a/renew` shows the election `a/renew`, as it did before these operations existed. Likewise for
/// jobs.
const ONLY_WITH_POST: [&str; 8] = ["campaign", "renew", "resign", "next", "begin", "finish", "pause", "resume"];

/// The decoded parameter `name` of a request that has `-` for the name in its path.
#[derive(Clone)]
pub(crate) struct InQuery(pub(crate) Vec<u8>);

/// The parts of a path with a name.
pub(crate) struct NamedPath<'a> {
    collection: &'a str,
    /// Not decoded.
    pub(crate) name: &'a str,
    /// With its slash, or empty.
    pub(crate) operation: &'a str,
}

impl<'a> NamedPath<'a> {
    pub(crate) fn of<B>(request: &'a Request<B>) -> Option<Self> {
        let (collection, rest, operations) = split(request.uri().path())?;
        let only_shows = [ELECTIONS, JOBS].contains(&collection) && request.method() != Method::POST;
        let is_operation = |last| operations.contains(&last) && !(only_shows && ONLY_WITH_POST.contains(&last));
        let name = rest.rsplit_once('/').filter(|(_, last)| is_operation(last)).map_or(rest, |(name, _)| name);
        Some(Self { collection, name, operation: &rest[name.len()..] })
    }
}

/// Encodes the slashes of a name in the path, so that the router sees one name. Moves a name in the query to
/// [`InQuery`], so that the handler sees only its own parameters.
pub(crate) fn prepare<B>(request: &mut Request<B>) {
    let Some(NamedPath { collection, name, operation }) = NamedPath::of(request) else { return };
    if name != "-" && !name.contains('/') {
        return;
    }

    let mut query: Vec<_> = request.uri().query().unwrap_or_default().split('&').collect();
    let place = query.iter().position(|pair| name == "-" && pair.starts_with("name="));
    let in_query = place.map(|place| query.remove(place)["name=".len()..].replace('+', " "));
    let mut parts = request.uri().clone().into_parts();
    let Ok(target) = format!("{collection}{}{operation}?{}", name.replace('/', "%2F"), query.join("&")).parse() else {
        return; // far too long for a name
    };
    parts.path_and_query = Some(target);
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }

    if let Some(encoded) = in_query {
        request.extensions_mut().insert(InQuery(percent_decode_str(&encoded).collect()));
    }
}

/// The operations that can follow the name in this path, unless the path ends with one already.
pub(crate) fn operations_below(path: &str) -> Option<&'static [&'static str]> {
    let (_, rest, operations) = split(path)?;
    (!rest.contains('/')).then_some(operations)
}

/// The collection that the path begins with, the rest of the path, and the collection's operations.
fn split(path: &str) -> Option<(&'static str, &str, &'static [&'static str])> {
    NAMED
        .into_iter()
        .find_map(|(collection, operations)| Some((collection, path.strip_prefix(collection)?, operations)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slashes_belong_to_the_name_and_the_last_part_to_the_path() {
        for (path, prepared) in [
            ("/v1/locks/a/hold", "/v1/locks/a/hold"),
            ("/v1/locks/a%2Fhold", "/v1/locks/a%2Fhold"),
            ("/v1/locks", "/v1/locks"),
            ("/v1/locks/a/b/hold", "/v1/locks/a%2Fb/hold"),
            ("/v1/locks/a/b", "/v1/locks/a%2Fb"),
            ("/v1/locks/a/b/", "/v1/locks/a%2Fb%2F"),
            ("/v1/elections/eu/scheduler/leader", "/v1/elections/eu%2Fscheduler/leader"),
        ] {
            let mut request = Request::get(path).body(()).unwrap();
            prepare(&mut request);
            assert_eq!(request.uri().path(), prepared);
        }
    }
}
