//! The baseline of etcd: the bare transaction and delete over the same kind of connection.

use std::process::Command;

use fencepost::{Error, Namespace, url::StoreUrl};
use fencepost_etcd::internal::{BareEtcd, EtcdConfig};

use crate::{
    baseline::{Baseline, CONFIRMED, Commands, Measured, PeerCommand, THROUGHPUT, reply_of},
    report::Goal,
    samples::now,
};

/// A value of the size that a lock's key has.
const VALUE: &[u8] = &[b'x'; 120];

pub(super) async fn open(url: StoreUrl, namespace: &Namespace) -> Result<Baseline, Error> {
    let config = EtcdConfig::from_url(url)?;
    let bare = BareEtcd::connect(&config).await?;
    // Outside the locks' prefix, so that no listing shows the key as a lock.
    let prefix = format!("{namespace}/floor/");

    let requests = {
        let bare = bare.clone();
        let prefix = prefix.clone();
        Measured::new("one txn and one delete, same kind of connection", async move |name, until, samples| {
            let key = format!("{prefix}{name}").into_bytes();
            let requests = async || {
                bare.put_if_absent(&key, VALUE).await?;
                bare.delete(&key).await
            };
            samples.fill(until, requests).await
        })
    };

    let cycles = [requests, guarded(bare.clone(), prefix.clone())];
    let cycles = cycles.map(|cycle| cycle.time_at_most(1.08).throughput_at_least(THROUGHPUT));
    let hand_over = hand_over(bare.clone(), BareEtcd::connect(&config).await?, prefix.clone());
    let message = Measured::new("one write (delete), same kind of connection", async move |name, until, samples| {
        let key = format!("{prefix}{name}").into_bytes();
        samples.fill(until, async || bare.delete(&key).await).await
    });

    // A member's metrics count only its own requests. With several members, this code does not know which one the
    // clients use.
    let only = if let [only] = &config.members[..] { Some(only.clone()) } else { None };
    let count = async move || {
        // By default, a member serves its metrics on the client port.
        let text = only.as_ref().and_then(|member| reply_of(member, b"GET /metrics HTTP/1.0\r\n\r\n").ok());
        Ok(text.map(|text| read_commands(&text)))
    };

    let endpoints = config.members.join(",");
    let beside = move |name: &str| {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoints, "lock", name, "true"]);
        PeerCommand { what: "etcdctl lock x true", command, goal: Some(Goal::AtMost(0.33)) }
    };

    Ok(Baseline {
        hand_over: Some(hand_over),
        counted: ["requests", "commits"],
        uncounted: super::MANY_SERVERS,
        beside: Some(Box::new(beside)),
        ..Baseline::new(cycles.into(), message.time_at_most(super::HAND_OVER), count)
    })
}

/// The same requests with the additions that a queue and cancellation need: a key for each claim, and two conditions.
fn guarded(bare: BareEtcd, prefix: String) -> Measured {
    Measured::new("the same with the conditions of a lock", async move |name, until, samples| {
        let lock = format!("{prefix}{name}/");
        let barrier = format!("{prefix}barrier");
        let key = format!("{lock}{:040}", 0).into_bytes();
        let requests = async || {
            bare.put_if_first(lock.as_bytes(), &key, VALUE, barrier.as_bytes()).await?;
            bare.delete(&key).await
        };
        samples.fill(until, requests).await
    })
}

fn hand_over(holder: BareEtcd, waiter: BareEtcd, prefix: String) -> Measured {
    Measured::new(CONFIRMED, async move |name, until, samples| {
        let key = format!("{prefix}{name}").into_bytes();
        let mut turn = waiter.wait_behind(&key).await?;
        loop {
            holder.put_if_absent(&key, VALUE).await?;
            samples.hand_over(holder.delete(&key), turn()).await?;
            if now() >= until {
                return Ok(());
            }
        }
    })
}

/// Parses the number of requests that the server has received, and of its cluster's commits. Messages on an open
/// stream, such as that of watches, do not count as requests.
fn read_commands(text: &str) -> Commands {
    let value = |line: &str| line.rsplit(' ').next().and_then(|number| number.parse::<f64>().ok()).unwrap_or_default();
    let sum = |name: &str| text.lines().filter(|line| line.starts_with(name)).map(value).sum::<f64>() as u64;
    Commands { scripts: sum("grpc_server_started_total{"), all: sum("etcd_server_proposals_committed_total ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_counts_are_read() {
        let text = "# HELP x\ngrpc_server_started_total{grpc_method=\"Txn\"} 3\n\
                    grpc_server_started_total{grpc_method=\"Watch\"} 4\netcd_server_proposals_committed_total 5\n";
        let commands = read_commands(text);
        assert_eq!((commands.scripts, commands.all), (7, 5));
    }
}
