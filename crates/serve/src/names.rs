//! Names with slashes in paths.
//!
//! `/v1/locks/orders/1001/hold` means the same as `/v1/locks/orders%2F1001/hold`. The second one is the exact form: it also
//! works for names that end like a verb, such as `a/hold`.

use http::Uri;

/// Collections whose members have names, and the last parts of their paths.
const NAMED: [(&str, &[&str]); 3] = [
    ("/v1/locks/", &["hold", "take", "renew", "check", "release", "break"]),
    ("/v1/elections/", &["lead", "leader", "events"]),
    ("/v1/once/", &["begin", "renew", "keep", "leave"]),
];

/// The same request with the slashes of the name encoded, so that the router sees one name.
pub(crate) fn in_one_part<B>(mut request: http::Request<B>) -> http::Request<B> {
    let path = request.uri().path();
    if let Some(joined) = joined(path) {
        let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = format!("{joined}{query}").parse().ok();
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
    request
}

/// The collection that the path begins with, the rest of the path, and the collection's verbs.
fn split(path: &str) -> Option<(&'static str, &str, &'static [&'static str])> {
    NAMED.into_iter().find_map(|(collection, verbs)| Some((collection, path.strip_prefix(collection)?, verbs)))
}

/// The verbs that can follow the name in this path, unless it has one.
pub(crate) fn verbs_below(path: &str) -> Option<&'static [&'static str]> {
    let (_, rest, verbs) = split(path)?;
    (!rest.contains('/')).then_some(verbs)
}

fn joined(path: &str) -> Option<String> {
    let (collection, rest, verbs) = split(path)?;
    let (name, verb) = match rest.rsplit_once('/') {
        Some((name, verb)) if verbs.contains(&verb) => (name, &rest[name.len()..]),
        _ => (rest, ""),
    };
    name.contains('/').then(|| format!("{collection}{}{verb}", name.replace('/', "%2F")))
}

#[cfg(test)]
mod tests {
    use super::joined;

    #[test]
    fn slashes_belong_to_the_name_and_the_last_part_to_the_path() {
        for (path, whole) in [
            ("/v1/locks/a/hold", None),
            ("/v1/locks/a%2Fhold", None),
            ("/v1/locks", None),
            ("/v1/locks/a/b/hold", Some("/v1/locks/a%2Fb/hold")),
            ("/v1/locks/a/b", Some("/v1/locks/a%2Fb")),
            ("/v1/locks/a/b/", Some("/v1/locks/a%2Fb%2F")),
            ("/v1/elections/eu/scheduler/leader", Some("/v1/elections/eu%2Fscheduler/leader")),
        ] {
            assert_eq!(joined(path).as_deref(), whole, "{path}");
        }
    }
}
