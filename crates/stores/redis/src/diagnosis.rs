//! What the settings of the servers mean for locks. Opening a store already looks for some of these findings.

pub(crate) mod opening;
pub(crate) mod permissions;
mod sentinels;
pub(crate) mod server;

use std::sync::Arc;

use fencepost_core::diagnosis::{Finding, Severity};

use self::server::{ServerReport, unreachable};
use crate::{
    claims::Messages,
    client::Client,
    cluster::{Cluster, SLOTS},
    failure::Failure,
    servers::Servers,
    waiting,
};

/// The findings about one server, the master behind sentinels, or a cluster.
pub(crate) async fn diagnose(client: &Arc<Client>) -> Result<Vec<Finding>, Failure> {
    let (mut findings, replaced) = match &client.servers {
        Servers::One { sentinels: None, .. } => (Vec::new(), false),
        Servers::One { sentinels: Some(sentinels), .. } => {
            (sentinels::judge(&sentinels.service, sentinels.settings().await), true)
        }
        Servers::Cluster { cluster, .. } => (vec![coverage(cluster)], true),
    };

    let masters = client.servers.masters().await?;
    for master in &masters {
        let of_master = match ServerReport::ask(master, &*client.clock).await {
            Ok(report) => {
                let effect =
                    "if another server takes over whose clock is behind, the resource rejects new holders for as long";
                let fences = if client.is_fenced() { report.fences(effect) } else { None };
                report.findings(master, &client.keys, replaced).await.into_iter().chain(fences).collect()
            }
            Err(failure) if masters.len() > 1 => vec![unreachable(&failure)],
            Err(failure) => return Err(failure),
        };

        match client.servers {
            Servers::Cluster { .. } => {
                findings.extend(of_master.into_iter().map(|finding| finding.on(master.destination())));
            }
            Servers::One { .. } => findings.extend(of_master),
        }
    }

    findings.push(messages(client).await);
    Ok(findings)
}

fn coverage(cluster: &Cluster) -> Finding {
    match cluster.slots_without_master() {
        0 => Finding::ok("coverage", "every slot has a master"),
        without => Finding::ok("coverage", format!("{without} of {SLOTS} slots have no master"))
            .matters(Severity::Unusable, "the locks in these slots are unavailable")
            .change("give them to a master: `redis-cli --cluster fix`"),
    }
}

/// Whether waiters wake by message.
async fn messages(client: &Arc<Client>) -> Finding {
    match waiting::messages(client).await {
        Ok(Messages::Forbidden) => waiting::forbidden(),
        Ok(_) => Finding::ok("messages", "waiters wake by message"),
        Err(failure) => Finding::unseen("messages", failure.message()),
    }
}
