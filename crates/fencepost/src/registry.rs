//! Lists the stores that are compiled into this build, and opens one without a client.
//!
//! This is for tools that only inspect or administer a store. To take locks, use [`Locks::open`](crate::Locks::open).
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! use fencepost::{Namespace, clock::BootClock, registry};
//!
//! for scheme in registry::SCHEMES {
//!     println!("{}", (scheme.capabilities)().url);
//! }
//! let namespace = Namespace::default();
//! let clock = BootClock::shared();
//! let store = registry::open_store("memory:registry", namespace, clock).await?;
//! assert!(store.inspect(None).await?.is_empty());
//! # Ok(())
//! # }
//! ```

use std::sync::Arc;

use fencepost_core::{
    capabilities::{Capabilities, FenceSource},
    clock::Clock,
    error::{Error, ErrorKind, Operation},
    name::Namespace,
    scheme::{Opening, Scheme},
    secret::Secret,
    store::Store,
    url::StoreUrl,
};
use futures_util::future::try_join;

use crate::{
    config,
    moving::{self, MovingStore, Step},
    os,
    risks::{AcceptedRisks, Access},
};

/// The stores in this build, with their URL schemes.
///
/// An entry without a scheme is a variant of another store that a URL option selects. Use [`capabilities_of`] to find
/// the one that applies to a given URL.
pub const SCHEMES: &[Scheme] = &[
    fencepost_core::memory::SCHEME,
    #[cfg(feature = "denokv")]
    fencepost_denokv::SCHEME,
    #[cfg(feature = "etcd")]
    fencepost_etcd::SCHEME,
    #[cfg(all(feature = "file", unix))]
    fencepost_local::SCHEME,
    #[cfg(feature = "kubernetes")]
    fencepost_kubernetes::SCHEME,
    #[cfg(feature = "mysql")]
    fencepost_mysql::SCHEME,
    #[cfg(feature = "mysql")]
    fencepost_mysql::SESSION_SCHEME,
    #[cfg(feature = "postgres")]
    fencepost_postgres::SCHEME,
    #[cfg(feature = "postgres")]
    fencepost_postgres::SESSION_SCHEME,
    #[cfg(feature = "redis")]
    fencepost_redis::SCHEME,
    #[cfg(feature = "redis")]
    fencepost_redis::SENTINEL,
    #[cfg(feature = "redis")]
    fencepost_redis::CLUSTER,
    #[cfg(feature = "redis")]
    fencepost_redis::FENCED[0],
    #[cfg(feature = "redis")]
    fencepost_redis::FENCED[1],
    #[cfg(feature = "redis")]
    fencepost_redis::FENCED[2],
    #[cfg(feature = "redis")]
    fencepost_redis::redlock::SCHEME,
    #[cfg(feature = "redis")]
    fencepost_redis::redlock::FENCED,
    #[cfg(feature = "s3")]
    fencepost_s3::SCHEME,
    #[cfg(feature = "s3")]
    fencepost_s3::AZURE,
    #[cfg(feature = "zookeeper")]
    fencepost_zookeeper::SCHEME,
];

/// The stores that a URL option selects: the store of the URL's scheme, the option, its value, and the selected store.
const VARIANTS: &[(Scheme, &str, &str, Scheme)] = &[
    #[cfg(feature = "mysql")]
    (fencepost_mysql::SCHEME, "mode", "session", fencepost_mysql::SESSION_SCHEME),
    #[cfg(feature = "postgres")]
    (fencepost_postgres::SCHEME, "mode", "session", fencepost_postgres::SESSION_SCHEME),
    #[cfg(feature = "redis")]
    (fencepost_redis::SCHEME, "fence", "clock", fencepost_redis::FENCED[0]),
    #[cfg(feature = "redis")]
    (fencepost_redis::SENTINEL, "fence", "clock", fencepost_redis::FENCED[1]),
    #[cfg(feature = "redis")]
    (fencepost_redis::CLUSTER, "fence", "clock", fencepost_redis::FENCED[2]),
    #[cfg(feature = "redis")]
    (fencepost_redis::redlock::SCHEME, "fence", "clock", fencepost_redis::redlock::FENCED),
];

/// The Cargo features with a store: each one's name, the schemes that it adds, and whether this build has it.
const FEATURES: &[(&str, &[&str], bool)] = &[
    ("denokv", &["denokv", "denokvs"], cfg!(feature = "denokv")),
    ("etcd", &["etcd", "etcds"], cfg!(feature = "etcd")),
    ("file", &["file"], cfg!(feature = "file")),
    ("kubernetes", &["kubernetes"], cfg!(feature = "kubernetes")),
    ("mysql", &["mysql", "mariadb"], cfg!(feature = "mysql")),
    ("postgres", &["postgres", "postgresql"], cfg!(feature = "postgres")),
    ("redis", &["redis", "rediss", "redlock", "redlocks"], cfg!(feature = "redis")),
    ("s3", &["s3", "az"], cfg!(feature = "s3")),
    ("zookeeper", &["zookeeper", "zookeepers"], cfg!(feature = "zookeeper")),
];

/// Opens the store at `url` directly, without the client that renews leases.
///
/// Unlike [`Locks::open`](crate::Locks::open), this also opens a server that is known to break locks, so that you can
/// inspect it. Claims on such a store fail.
///
/// # Errors
/// Fails with [`ErrorKind::InvalidInput`] if no store in this build supports the URL. Other errors depend on the store.
///
/// # Cancel safety
/// This call is cancel safe, because opening takes no lock.
pub async fn open_store(url: &str, namespace: Namespace, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, Error> {
    open_with(None, url, None, Some(namespace), clock, Access::Inspecting).await
}

/// Like [`open_store`], but also accepts the `custom` scheme of a store from another crate.
pub(crate) async fn open_with(
    custom: Option<Scheme>,
    url: &str,
    password: Option<Secret>,
    namespace: Option<Namespace>,
    clock: Arc<dyn Clock>,
    access: Access,
) -> Result<Arc<dyn Store>, Error> {
    let store = config::resolve(url)?;
    let namespace = namespace.map_or_else(|| store.default_namespace(), Ok)?;
    warn_of_stray_characters(namespace.as_str());
    let mut url = match (StoreUrl::parse_verbatim(store.url()), custom) {
        (Ok(url), Some(custom)) if custom.names.contains(&url.scheme()) => url,
        _ => StoreUrl::parse(store.url())?,
    };
    if let Some(password) = password {
        url = url.with_password(password);
    }

    let Some((step, second)) = moving::take_other(&mut url)? else {
        return open_one(custom, url, namespace, clock, access).await;
    };
    let open = |url, access| open_one(custom, url, namespace.clone(), clock.clone(), access);
    let (to_main, to_second) = match step {
        Step::Two => (Access::MovingAway, access),
        Step::Three => (access, Access::MovingAway),
    };
    let (main, second) = try_join(open(url, to_main), open(second, to_second)).await?;
    Ok(Arc::new(MovingStore::new(step, main, second, clock)))
}

/// A shell removes quotes, comments and leading spaces from the value of a variable, but `docker run --env-file` keeps
/// them, so two clients that read the same file would use different locks.
fn warn_of_stray_characters(namespace: &str) {
    let has_comment = namespace.split(char::is_whitespace).skip(1).any(|word| word.starts_with('#'));
    if has_comment || namespace.starts_with(|c: char| c.is_whitespace() || c == '"' || c == '\'') {
        tracing::warn!(
            "the namespace `{namespace}` has quotes, a comment or a leading space, so it shares no locks with clients \
             that use the bare name; if it comes from an environment file, write only the name after the `=`"
        );
    }
}

async fn open_one(
    custom: Option<Scheme>,
    url: StoreUrl,
    namespace: Namespace,
    clock: Arc<dyn Clock>,
    access: Access,
) -> Result<Arc<dyn Store>, Error> {
    let scheme = custom.iter().chain(SCHEMES).find(|scheme| scheme.names.contains(&url.scheme()));
    let scheme = scheme.ok_or_else(|| unknown(url.scheme(), custom.iter().chain(SCHEMES)))?;
    let accepted = AcceptedRisks::read(&url)?;
    let opened = (scheme.open)(Opening { url: url.clone(), namespace, clock }).await;
    accepted.admit(opened.map_err(|error| url.redact(error))?, access).await
}

/// The error for a URL scheme that no store of this build has.
#[doc(hidden)]
pub fn no_store_for(scheme: &str) -> Error {
    unknown(scheme, SCHEMES.iter())
}

fn unknown<'a>(scheme: &str, known: impl Iterator<Item = &'a Scheme>) -> Error {
    if scheme == "file" && !os::HAS_DIRECTORY_STORE {
        return Error::new(ErrorKind::Unsupported, Operation::Open, "the directory store is not available on Windows")
            .not_applied()
            .advise("use `memory:` within one process, or a server such as Redis or PostgreSQL");
    }

    let error = |message: String| Error::new(ErrorKind::InvalidInput, Operation::Open, message).not_applied();
    let first = scheme.split('+').next().unwrap_or_default();
    match FEATURES.iter().find(|(_, schemes, is_built)| !is_built && schemes.contains(&first)) {
        Some((feature, ..)) => error(format!("this build does not contain the store for `{scheme}:`")).advise(format!(
            "build it with the Cargo feature `{feature}`: add `--features {feature}`, or with pip, add it to \
             `--config-settings features=…`"
        )),
        None => {
            let known = known.flat_map(|scheme| scheme.names).map(|name| format!("{name}:")).collect::<Vec<_>>();
            error(format!("no store has the URL scheme `{scheme}:`"))
                .advise(format!("this build supports {}", known.join(", ")))
        }
    }
}

/// Returns the capabilities of the store at `url`, judging by its scheme and options and without connecting to it.
///
/// Returns `None` if no store in this build has that scheme.
pub fn capabilities_of(url: &StoreUrl) -> Option<Capabilities> {
    let mut url = url.clone();
    if let Ok(Some((step, other))) = moving::take_other(&mut url) {
        return Some(moving::capabilities(step, &capabilities_of(&url)?, &capabilities_of(&other)?));
    }
    let has_scheme = |store: &Scheme| store.names.contains(&url.scheme());
    let variant =
        VARIANTS.iter().find(|(plain, option, value, _)| has_scheme(plain) && url.option(option) == Some(value));
    let store = variant.map(|(.., variant)| variant).or_else(|| SCHEMES.iter().find(|store| has_scheme(store)))?;
    Some((store.capabilities)())
}

/// The URL schemes of the stores that issue fences without an option.
pub(crate) fn stores_with_fence() -> Vec<&'static str> {
    let all = SCHEMES.iter().map(|scheme| (scheme.capabilities)());
    let fenced = all.filter(|store| matches!(store.fence, FenceSource::Issued(_)) && !store.url.contains("fence="));
    let mut schemes: Vec<_> = fenced.filter_map(|store| store.url.split_inclusive(':').next()).collect();
    schemes.dedup();
    schemes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_store_is_found_by_the_url_that_it_shows() {
        for store in SCHEMES.iter().map(|scheme| (scheme.capabilities)()) {
            let url = StoreUrl::parse(store.url).unwrap();
            assert_eq!(capabilities_of(&url), Some(store));
        }
    }
}
