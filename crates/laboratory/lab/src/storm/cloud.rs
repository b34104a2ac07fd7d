//! The short faults of stores that speak HTTP. A client with a [`Cloud`] passes a gateway, and logs in with a plugin.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    time::Duration,
};

use fencepost_servers::{Gateway, Network, StoreServer, Treatment};
use tokio::{runtime::Handle, time::sleep};

use crate::{Stop, deployment::SLOW_WRITE};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloudFault {
    /// Every third request gets 500.
    ServerErrors,
    /// Every request gets 401.
    Unauthorized,
    SlowWrites,
    /// The plugin fails, while the credentials that it has issued stay valid.
    NoRefresh,
}

/// One client's gateway and credentials.
pub(super) struct Cloud {
    gateway: Gateway,
    /// The file that the plugin prints, if the store has plugins.
    issued: Option<PathBuf>,
}

impl CloudFault {
    pub(super) const ALL: [Self; 4] = [Self::ServerErrors, Self::Unauthorized, Self::SlowWrites, Self::NoRefresh];
}

impl Cloud {
    /// Also returns a relay in front of the gateway, and the URL through both. Blocks.
    pub(super) fn before(server: &dyn StoreServer, folder: &Path) -> Result<(Self, Network, String), Stop> {
        fs::create_dir(folder)?;
        let gateway = Gateway::before(server)?;
        let network = Handle::current().block_on(Network::before(gateway.address()))?;
        let with_plugin = server.url_with_plugin(network.address, folder);
        let issued = with_plugin.is_some().then(|| folder.join("issued"));
        let url = Gateway::without_tls(&with_plugin.unwrap_or_else(|| server.url_at(network.address)));
        Ok((Self { gateway, issued }, network, url))
    }

    pub(super) async fn suffer(&self, fault: CloudFault, lasts: Duration) -> Result<(), Stop> {
        let issued = self.issued.as_ref().filter(|_| fault == CloudFault::NoRefresh);
        let hidden = issued.map(|issued| (issued, issued.with_extension("hidden")));
        hidden.iter().try_for_each(|(issued, hidden)| fs::rename(issued, hidden))?;
        let mut requests = 0;

        self.gateway.plan(move |is_write| {
            requests += 1;
            match fault {
                CloudFault::ServerErrors if requests % 3 == 1 => Treatment::Refuse(500),
                CloudFault::Unauthorized => Treatment::Refuse(401),
                CloudFault::SlowWrites if is_write => Treatment::Delay(SLOW_WRITE),
                // A client whose request is rejected fetches new credentials at once.
                CloudFault::NoRefresh if requests <= 3 => Treatment::Refuse(401),
                _ => Treatment::Pass,
            }
        });

        sleep(lasts).await;
        self.gateway.plan(|_| Treatment::Pass);
        hidden.iter().try_for_each(|(issued, hidden)| fs::rename(hidden, issued))?;
        if fault == CloudFault::SlowWrites {
            sleep(SLOW_WRITE).await; // the last ones are still on their way
        }
        Ok(())
    }
}

impl fmt::Display for CloudFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ServerErrors => "500 for every third request",
            Self::Unauthorized => "401 for every request",
            Self::SlowWrites => "writes take 3 s",
            Self::NoRefresh => "no new credentials",
        })
    }
}
