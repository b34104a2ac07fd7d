//! The site of every store on the generic engine.

use fencepost_core::{name::Namespace, store::BoxFuture};
use fencepost_servers::{Network, Shared, StoreServer, set_up::SetUp};

use super::{
    Tenancy,
    hosted::{Hosted, established},
};
use crate::site::{DoesNotApply, Tampering, Verdict};

/// Changes the records of a store with the server's own tools. The site itself handles messages and scripts.
type Tamper<S> = for<'a> fn(&'a S, &'a Namespace, Tampering<'a>) -> BoxFuture<'a, Verdict>;

/// A namespace on a server.
#[derive(Debug)]
pub struct DescribedSite<S> {
    server: Tenancy<S>,
    tamper: Tamper<S>,
    /// A second relay, for undisturbed clients. The site cuts and counts their connections there.
    quiet: Network,
}

impl<S: StoreServer + 'static> DescribedSite<S> {
    pub(super) async fn new(set_up: &'static SetUp, shared: &Shared<S>, tamper: Tamper<S>) -> Self {
        let server = Tenancy::of(set_up, shared, |_| {}).await;
        let quiet = Network::before(server.address()).await.expect("a free port");
        Self { server, tamper, quiet }
    }
}

impl<S: StoreServer + 'static> Hosted for DescribedSite<S> {
    type Servers = S;

    const IS_ON_ENGINE: bool = true;

    fn tenancy(&self) -> &Tenancy<S> {
        &self.server
    }

    async fn change(&self, how: Tampering<'_>) -> Verdict {
        match how {
            Tampering::CutMessages => self.quiet.break_connections(),
            Tampering::FlushScripts => return Err(DoesNotApply("the store has no scripts")),
            _ => (self.tamper)(&self.server, &self.server.namespace, how).await?,
        }
        Ok(())
    }

    fn count_connections(&self) -> usize {
        established(self.quiet.address) // a server can also have connections to itself
    }

    fn usual_url(&self) -> String {
        self.server.url_at(self.quiet.address)
    }

    fn refused_url(&self) -> String {
        self.server.forbidden_url()
    }
}
