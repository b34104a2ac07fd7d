use std::net::SocketAddr;

use fencepost_core::name::LockName;
use fencepost_servers::{EtcdCluster, LeaselessKeys, Shared, set_up};

use super::{Tenancy, hosted::Hosted};
use crate::site::{DoesNotApply, Tampering, Verdict};

/// An etcd cluster.
#[derive(Debug)]
pub struct EtcdSite {
    /// The cluster.
    pub cluster: Tenancy<EtcdCluster>,
    /// The relays through which clients connect, if the cluster stands in for etcd 3.7.
    leaseless: Option<Leaseless>,
}

#[derive(Debug)]
struct Leaseless {
    before_cluster: LeaselessKeys,
    before_network: LeaselessKeys,
}

/// A fresh namespace on a server.
pub async fn etcd() -> EtcdSite {
    static SHARED: Shared<EtcdCluster> = Shared::new();
    EtcdSite { cluster: Tenancy::of(&set_up::ETCD, &SHARED, |_| {}).await, leaseless: None }
}

/// Like [`etcd`], but the server answers reads as etcd 3.7 does, of which there is no package yet.
pub(super) async fn etcd_3_7() -> EtcdSite {
    let EtcdSite { cluster, .. } = etcd().await;
    let [before_cluster, before_network] =
        [cluster.address(0), cluster.relay.address].map(|server| LeaselessKeys::before(server).expect("a free port"));
    EtcdSite { cluster, leaseless: Some(Leaseless { before_cluster, before_network }) }
}

/// A fresh cluster of three members that can be cut off from each other.
pub async fn etcd_trio() -> EtcdSite {
    let cluster = tokio::task::spawn_blocking(|| set_up::ETCD_CLUSTER.start_as(&[])).await.expect("it starts");
    EtcdSite { cluster: Tenancy::alone(&set_up::ETCD_CLUSTER, cluster).await, leaseless: None }
}

impl EtcdSite {
    /// What a lock's claims begin with; the rules that ask use names that need no encoding.
    fn prefix(&self, name: &LockName) -> String {
        format!("{}/locks/{name}/", self.cluster.namespace)
    }

    /// The key of the oldest claim, which holds.
    fn holder(&self, name: &LockName) -> Option<String> {
        let oldest = ["get", "--prefix", &self.prefix(name), "--keys-only", "--sort-by", "CREATE", "--limit", "1"];
        self.cluster.etcdctl(&oldest).lines().find(|line| !line.is_empty()).map(str::to_owned)
    }
}

impl Hosted for EtcdSite {
    type Servers = EtcdCluster;

    fn tenancy(&self) -> &Tenancy<EtcdCluster> {
        &self.cluster
    }

    fn usual_url(&self) -> String {
        let url = self.cluster.direct_url();
        let Some(relays) = &self.leaseless else { return url };
        redirected(&url, self.cluster.address(0), &relays.before_cluster)
    }

    fn url_through_relay(&self) -> String {
        let url = self.cluster.relayed_url();
        let Some(relays) = &self.leaseless else { return url };
        redirected(&url, self.cluster.relay.address, &relays.before_network)
    }

    async fn change(&self, how: Tampering<'_>) -> Verdict {
        match how {
            Tampering::Delete(name) => {
                let key = self.holder(name).expect("somebody holds it");
                assert_eq!(self.cluster.etcdctl(&["del", &key]).trim(), "1");
            }
            Tampering::PlantForeign(name) => {
                let nobodys = || format!("{}{}", self.prefix(name), "0".repeat(40));
                let key = self.holder(name).unwrap_or_else(nobodys);
                self.cluster.etcdctl(&["put", &key, "somebody else's"]);
            }
            // A write without the lease takes the key off it.
            Tampering::MakePermanent(name) => {
                let key = self.holder(name).expect("somebody holds it");
                let value = self.cluster.etcdctl(&["get", &key, "--print-value-only"]);
                self.cluster.etcdctl(&["put", &key, value.trim()]);
            }
            Tampering::PlantWrongType(_) => return Err(DoesNotApply("keys have one type of content")),
            Tampering::CorruptFence(_) => return Err(DoesNotApply("the fence is the store's own revision")),
            Tampering::FlushScripts => return Err(DoesNotApply("the store knows no scripts")),
            Tampering::CutMessages => {
                return Err(DoesNotApply("watches share the connection with everything else"));
            }
        }

        Ok(())
    }

    /// Every key there is but the sessions' barriers, which end with their sessions.
    fn records(&self) -> Option<Vec<String>> {
        let keys = self.cluster.etcdctl(&["get", "--prefix", "", "--keys-only"]);
        let barriers = format!("{}/sessions/", self.cluster.namespace);
        Some(keys.lines().filter(|line| !line.is_empty() && !line.starts_with(&barriers)).map(str::to_owned).collect())
    }

    fn refused_url(&self) -> String {
        let steps: [&[&str]; 4] = [
            &["user", "add", "root:secret"],
            &["user", "grant-role", "root", "root"],
            &["user", "add", "mallory:wrong-password"],
            &["auth", "enable"],
        ];
        for step in steps {
            self.cluster.etcdctl(step);
        }
        self.cluster.url_of_stranger()
    }
}

fn redirected(url: &str, from: SocketAddr, to: &LeaselessKeys) -> String {
    let (before, after) = url.split_once(&from.to_string()).expect("the URL has this address");
    format!("{before}{}{after}", to.address)
}
