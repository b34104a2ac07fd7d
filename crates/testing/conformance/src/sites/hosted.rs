//! The site of every store that has servers. Its set-up describes the servers, and [`Hosted`] adds the administrator.

use std::{any::Any, net::SocketAddr, time::Duration};

use fencepost::{registry, url::StoreUrl};
use fencepost_core::{capabilities::Capabilities, name::Namespace, store::BoxFuture};
use fencepost_servers::{Network, set_up::Servers};

use super::{Tenancy, slow_flushes};
use crate::{
    rules::{self, list::Mark},
    site::{self, Server, Site, Tampering, Verdict},
};

/// What an administrator does to the servers of a site. The methods are those of [`Site`] and [`Server`].
pub(super) trait Hosted: Send + Sync + 'static {
    type Servers: Servers;

    /// Whether the store is built on the generic engine.
    const IS_ON_ENGINE: bool = false;

    fn tenancy(&self) -> &Tenancy<Self::Servers>;

    fn change(&self, how: Tampering<'_>) -> impl Future<Output = Verdict> + Send;

    /// `None` stands for the store's own listing.
    fn records(&self) -> Option<Vec<String>> {
        None
    }

    fn count_connections(&self) -> usize {
        established(self.tenancy().addresses()[0])
    }

    fn usual_url(&self) -> String {
        self.tenancy().direct_url()
    }

    fn url_through_relay(&self) -> String {
        self.tenancy().relayed_url()
    }

    fn refused_url(&self) -> String {
        self.tenancy().url_of_stranger()
    }
}

impl<H: Hosted> Site for H {
    fn capabilities(&self) -> Capabilities {
        let url = StoreUrl::parse(&self.url()).expect("a store's URL");
        registry::capabilities_of(&url).expect("a store that is built in")
    }

    fn url(&self) -> String {
        self.usual_url()
    }

    fn namespace(&self) -> Namespace {
        self.tenancy().namespace.clone()
    }

    fn crowd(&self) -> u64 {
        self.tenancy().set_up.crowd
    }

    fn is_prompt_in_a_crowd(&self) -> bool {
        !H::IS_ON_ENGINE
    }

    fn expiry_lag(&self) -> Duration {
        self.tenancy().set_up.expiry_lag
    }

    fn tamper<'a>(&'a self, how: Tampering<'a>) -> BoxFuture<'a, Verdict> {
        Box::pin(self.change(how))
    }

    fn leftovers(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async {
            match self.records() {
                Some(records) => self.tenancy().own(records),
                None => site::listing(self).await,
            }
        })
    }

    fn network(&self) -> Verdict<&Network> {
        Ok(&self.tenancy().relay)
    }

    fn disturbed_url(&self) -> Verdict<String> {
        Ok(self.url_through_relay())
    }

    fn server(&self) -> Verdict<&dyn Server> {
        assert!(rules::running().is_none_or(|rule| rule.is(Mark::Stops)), "mark this rule with `Stops`");
        Ok(self)
    }

    fn delay_flushes(&self, delay: Duration) -> Verdict<Box<dyn Any>> {
        slow_flushes::delay(self.tenancy().set_up, &**self.tenancy(), delay)
    }

    fn forbidden_url(&self) -> Verdict<String> {
        Ok(self.refused_url())
    }
}

/// A rule that kills "the server" kills all servers of the set-up. A replica would replace a single master, and the
/// store's own tests cover that.
impl<H: Hosted> Server for H {
    fn kill(&self) {
        self.tenancy().kill_all();
    }

    fn start(&self) {
        self.tenancy().launch_all();
    }

    fn connections(&self) -> usize {
        self.count_connections()
    }
}

/// Implements [`Hosted`] for a type that only wraps another site.
macro_rules! forward_hosted {
    ($wrapper:ty, $inner:ty $(, $parameter:ident)?) => {
        impl$(<$parameter: Hosted>)? Hosted for $wrapper {
            type Servers = <$inner as Hosted>::Servers;

            fn tenancy(&self) -> &super::Tenancy<Self::Servers> {
                self.0.tenancy()
            }

            async fn change(&self, how: Tampering<'_>) -> Verdict {
                self.0.change(how).await
            }

            fn records(&self) -> Option<Vec<String>> {
                self.0.records()
            }

            fn count_connections(&self) -> usize {
                self.0.count_connections()
            }

            fn usual_url(&self) -> String {
                self.0.usual_url()
            }

            fn url_through_relay(&self) -> String {
                self.0.url_through_relay()
            }

            fn refused_url(&self) -> String {
                self.0.refused_url()
            }
        }
    };
}
pub(super) use forward_hosted;

/// How many connections a server has, by the kernel's account: those that are established to its port.
pub(super) fn established(server: SocketAddr) -> usize {
    let port = format!(":{:04X}", server.port());
    let kernel = std::fs::read_to_string("/proc/net/tcp").expect("the kernel's list of connections");
    let established = kernel.lines().filter(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields.get(1).is_some_and(|local| local.ends_with(&port)) && fields.get(3) == Some(&"01")
    });
    established.count()
}
