//! Where a store under test lives, and what can be done to it from outside.

use std::{any::Any, sync::Arc, time::Duration};

use fencepost::registry;
use fencepost_core::{
    capabilities::Capabilities,
    name::{LockName, Namespace},
    scheme::{Opening, Scheme},
    store::{BoxFuture, Store},
    url::StoreUrl,
};
use fencepost_servers::Network;

use crate::steps::bare::clock;

/// Whether a rule applies to a site. A broken rule panics.
pub type Verdict<T = ()> = Result<T, DoesNotApply>;

/// Why a rule, or a step of it, does not apply to a site.
#[derive(Clone, Copy, Debug)]
pub struct DoesNotApply(pub &'static str);

/// A store's place. A site of a store from another repository defines [`scheme`](Site::scheme) and [`url`](Site::url).
/// Most other methods do what somebody other than our clients would do. A rule that needs one that the site does not
/// define does not apply.
pub trait Site: Opens + Send + Sync + 'static {
    /// The scheme that the store's crate exports; `None` for a store that `fencepost` has built in.
    fn scheme() -> Option<Scheme>
    where
        Self: Sized,
    {
        None
    }

    /// The store's capabilities.
    fn capabilities(&self) -> Capabilities {
        (self.opens_by().capabilities)()
    }

    /// Whether the store is available on this machine. Otherwise no rule applies.
    fn present(&self) -> Verdict {
        Ok(())
    }

    /// Where clients find it. Each opening of this URL is a client of its own, as another process would have.
    fn url(&self) -> String;

    /// The prefix that this site's locks live below.
    fn namespace(&self) -> Namespace {
        Namespace::new("conformance").expect("a valid namespace")
    }

    /// How large crowds of clients and locks are, in percent. A store whose waiters poll serves fewer of them in the
    /// same time.
    fn crowd(&self) -> u64 {
        100
    }

    /// Whether a client still gets its answers in time while hundreds of its callers wait for one lock. If not, the
    /// store only promises that the client keeps its leases.
    fn is_prompt_in_a_crowd(&self) -> bool {
        true
    }

    /// How much longer than its TTL a lease can last, as the store's documentation states it.
    fn expiry_lag(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether other processes reach the same locks.
    fn apart(&self) -> Verdict {
        Ok(())
    }

    /// Does to the store what an administrator, a bug elsewhere or a broken disk would do.
    fn tamper<'a>(&'a self, how: Tampering<'a>) -> BoxFuture<'a, Verdict> {
        let _ = how;
        Box::pin(async { Err(DoesNotApply("the site does not say how to tamper with its store")) })
    }

    /// The records of holders and waiters, as an administrator would list them. It is empty after clients have released
    /// all locks. By default, it is the store's own listing.
    fn leftovers(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(listing(self))
    }

    /// A network between clients and the store that can be disturbed.
    fn network(&self) -> Verdict<&Network> {
        Err(DoesNotApply("no network lies between the client and the store"))
    }

    /// Where clients find the store behind that network.
    fn disturbed_url(&self) -> Verdict<String> {
        Err(DoesNotApply("no network lies between the client and the store"))
    }

    /// The server behind it.
    fn server(&self) -> Verdict<&dyn Server> {
        Err(DoesNotApply("there is no server"))
    }

    /// Makes each flush of the store's log take so much longer, at least until the result is dropped.
    fn delay_flushes(&self, delay: Duration) -> Verdict<Box<dyn Any>> {
        let _ = delay;
        Err(DoesNotApply("the site does not say how to delay flushes"))
    }

    /// URLs that the store must refuse for lack of permissions.
    fn forbidden_url(&self) -> Verdict<String> {
        Err(DoesNotApply("the site has no user without permissions"))
    }
}

/// How clients open a site's store. Every [`Site`] has it by itself.
pub trait Opens {
    /// The scheme of the site's URL.
    fn opens_by(&self) -> Scheme;
}

impl<S: Site> Opens for S {
    fn opens_by(&self) -> Scheme {
        scheme_of(&self.url(), S::scheme())
    }
}

/// The scheme of `url`: `own`, or that of a store that is built in.
pub(crate) fn scheme_of(url: &str, own: Option<Scheme>) -> Scheme {
    let url = StoreUrl::parse(url).expect("a store's URL");
    let mut known = own.iter().chain(registry::SCHEMES);
    *known.find(|scheme| scheme.names.contains(&url.scheme())).expect("the site's `scheme` has the scheme of its URL")
}

/// The locks that the store itself lists.
pub(crate) async fn listing<S: Site + ?Sized>(site: &S) -> Vec<String> {
    let store = open(site.opens_by(), &site.url(), site.namespace()).await;
    let left = store.inspect(None).await.expect("a listing");
    store.close().await;
    left.into_iter().map(|lock| format!("{lock:?}")).collect()
}

/// A new client's bare store.
pub(crate) async fn open(scheme: Scheme, url: &str, namespace: Namespace) -> Arc<dyn Store> {
    let url = StoreUrl::parse(url).expect("a store's URL");
    (scheme.open)(Opening { url, namespace, clock: clock() }).await.expect("the store must open")
}

/// A change to a store from outside.
#[derive(Clone, Copy, Debug)]
pub enum Tampering<'a> {
    /// Remove the record of a lock's holder with the store's own tools.
    Delete(&'a LockName),
    /// Put a foreign value where the record of a lock belongs.
    PlantForeign(&'a LockName),
    /// Put something of another type there.
    PlantWrongType(&'a LockName),
    /// Make the record of a lock's last fence unreadable.
    CorruptFence(&'a LockName),
    /// Take the expiry off a holder's record.
    MakePermanent(&'a LockName),
    /// Forget every script the server has seen.
    FlushScripts,
    /// Cut the connections that carry wake-ups.
    CutMessages,
}

/// A server process of the site's own.
pub trait Server: Send + Sync {
    /// Ends it as `kill -9` does.
    fn kill(&self);

    /// Starts it again on the same address with the data it had written by then, and waits until it answers.
    fn start(&self);

    /// How many connections it serves, without the one that asks.
    fn connections(&self) -> usize;
}
