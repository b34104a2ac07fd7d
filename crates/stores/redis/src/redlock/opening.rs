//! What the client checks when it opens the store: whether enough servers answer, and whether each is an independent
//! master.

use std::{sync::Arc, time::Duration};

use fencepost_core::{
    diagnosis::Finding,
    error::{Error, ErrorKind, Operation},
    limits::Ttl,
};
use futures_util::future::join_all;

use super::{
    config::{RedlockConfig, STORE},
    node::Node,
};
use crate::{diagnosis::opening::check_server, failure::Failure};

/// Fails without a quorum of servers, and warns if servers are missing or do not vote yet. Returns a finding for each
/// server that evicts keys. A look-alike's handling of hashes does not matter here, because Redlock has no readers.
pub(super) async fn check_servers(
    nodes: &[Arc<Node>],
    config: &RedlockConfig,
    spare: usize,
) -> Result<Vec<Finding>, Error> {
    let within = config.nodes.first().map_or(Duration::ZERO, |server| server.connect_timeout.saturating_mul(2));
    let mut checked = join_all(nodes.iter().map(|node| check_node(node, within))).await;
    // `node_timeout` is so short that one stall of this process makes all servers seem unreachable.
    let unreachable = nodes.iter().zip(&mut checked).filter(|(_, checked)| checked.as_ref().is_err_and(is_unreachable));
    let unreachable: Vec<_> = unreachable.collect();
    if unreachable.len() > spare {
        join_all(unreachable.into_iter().map(async |(node, checked)| *checked = check_node(node, within).await)).await;
    }

    let evictions = checked.iter().flatten().flatten().cloned().collect();
    assess(nodes, checked, spare)?;
    let longest = config.restart_guard.span(Ttl::DEFAULT.get());
    let young: Vec<_> = nodes.iter().filter_map(|node| node.restarted_recently(longest)).collect();
    if young.len() > spare {
        let each: Vec<_> = young.iter().map(Failure::message).collect();
        tracing::warn!(
            "too many Redlock servers restarted recently; until enough of them count again, no lock with the \
             default TTL can be acquired: {}",
            each.join("; ")
        );
    }
    Ok(evictions)
}

async fn check_node(node: &Node, within: Duration) -> Result<Vec<Finding>, Failure> {
    let checked = async {
        let survey = check_server(&node.connection).await?;
        node.identify().await?;
        Ok(survey.evictions.into_iter().map(|eviction| eviction.on(&node.address)).collect())
    };
    tokio::time::timeout(within, checked).await.unwrap_or_else(|_| {
        let message = format!("{} did not answer within {within:?}", node.address);
        Err(Failure::unavailable(message))
    })
}

fn is_unreachable(failure: &Failure) -> bool {
    failure.kind == ErrorKind::Unavailable
}

/// Only a server that does not answer may be missing. Any other failure must be repaired.
fn assess(nodes: &[Arc<Node>], checked: Vec<Result<Vec<Finding>, Failure>>, spare: usize) -> Result<(), Error> {
    let mut unreachable = Vec::new();
    for (node, failure) in nodes.iter().zip(checked).filter_map(|(node, checked)| Some((node, checked.err()?))) {
        if !is_unreachable(&failure) {
            let message = format!("the client cannot use the Redlock server {}", node.address);
            return Err(Error::new(failure.kind, Operation::Open, message)
                .not_applied()
                .in_store(STORE)
                .caused_by(failure.error(Operation::Open, None)));
        }
        unreachable.push(failure.at(&node.address).message().to_owned());
    }

    let missing = unreachable.len();
    let all = nodes.len();
    let message = format!("{missing} of {all} Redlock servers are unreachable: {}", unreachable.join("; "));
    if missing > spare {
        return Err(Error::new(ErrorKind::Unavailable, Operation::Open, message)
            .not_applied()
            .in_store(STORE)
            .advise(format!("start them, or correct their addresses; at least {} must run", all - spare)));
    }

    if missing > 0 {
        tracing::warn!("{message}; the others are enough for a quorum");
    }
    Ok(())
}
