//! The baseline of ZooKeeper: it creates a node, reads the queue and deletes the node, over the same kind of
//! connection.

mod kazoo;

use std::sync::Arc;

use fencepost::{Error, Namespace, url::StoreUrl};
use fencepost_zookeeper::internal::{BareZooKeeper, ZooKeeperConfig};

use self::kazoo::Kazoo;
use crate::{
    baseline::{Baseline, CONFIRMED, Commands, Measured, PeerCommandFor, THROUGHPUT, reply_of},
    samples::now,
};

/// Data of the size that a lock's node has.
const DATA: &[u8] = &[b'x'; 80];

pub(super) async fn open(url: StoreUrl, namespace: &Namespace) -> Result<Baseline, Error> {
    let config = ZooKeeperConfig::from_url(url)?;
    let bare = BareZooKeeper::connect(&config).await?;
    // Outside the locks' namespace, so that no listing shows the node as a lock.
    let containers = format!("{namespace}-floor");
    bare.make_container(&containers).await?;
    let hand_over = hand_over(bare.clone(), BareZooKeeper::connect(&config).await?, containers.clone());
    let kazoo = Kazoo::installed(&config.servers, &config.chroot).map(Arc::new);

    // Taking and releasing a lock is compared with the bare requests, and with kazoo's lock if that is installed.
    let bare_cycle = create_and_delete(bare.clone(), containers).time_at_most(1.15).throughput_at_least(THROUGHPUT);
    let cycles = [bare_cycle].into_iter().chain(kazoo.clone().map(kazoo::measured)).collect();
    let message = one_write(bare).time_at_most(super::HAND_OVER);

    // A server counts only its own requests. With several servers, this code does not know which one the clients use.
    let only_server = if let [server] = &config.servers[..] { Some(server.clone()) } else { None };
    let count = async move || Ok(only_server.as_ref().and_then(|(host, port)| ask_for_counts(host, *port)));

    Ok(Baseline {
        hand_over: Some(hand_over),
        // The report's labels for the two numbers that `count` returns, and its note if `count` returns none.
        counted: ["requests", "transactions"],
        uncounted: super::MANY_SERVERS,
        beside: kazoo.map(alternative_to_run),
        ..Baseline::new(cycles, message, count)
    })
}

/// The requests that take and release a free lock.
fn create_and_delete(bare: BareZooKeeper, containers: String) -> Measured {
    let what = "create (children read behind it) and delete, same kind of connection";
    Measured::new(what, async move |name, until, samples| {
        // Each name has its own container, as each lock has. A slash in the name would need an intermediate node.
        let container = format!("{containers}/{}", name.replace('/', "-"));
        let node = format!("{}-x-", "0".repeat(40));
        let requests = async || match bare.create(&container, &node, DATA).await {
            Ok(node) => bare.delete(&node).await,
            // Creates the container only if it is missing, as Fencepost does.
            Err(_) => {
                bare.make_container(&container).await?;
                bare.delete(&bare.create(&container, &node, DATA).await?).await
            }
        };
        samples.fill(until, requests).await
    })
}

/// The round trip in which the goal for a hand-over is stated.
fn one_write(bare: BareZooKeeper) -> Measured {
    let what = "one write (an empty transaction), same kind of connection";
    Measured::new(what, async move |_, until, samples| samples.fill(until, async || bare.round_trip().await).await)
}

/// The holder deletes its node, and the waiter behind it learns that its turn has come.
fn hand_over(holder: BareZooKeeper, waiter: BareZooKeeper, container: String) -> Measured {
    Measured::new(CONFIRMED, async move |_, until, samples| {
        holder.make_container(&container).await?;
        loop {
            let ahead = holder.create(&container, "holder-", DATA).await?;
            let own = waiter.create(&container, "waiter-", DATA).await?;
            samples.hand_over(holder.delete(&ahead), waiter.wait_behind(&ahead, &own).await?).await?;
            waiter.delete(&own).await?;
            if now() >= until {
                return Ok(());
            }
        }
    })
}

/// The script that the benchmark times beside `fencepost run NAME -- true`.
fn alternative_to_run(kazoo: Arc<Kazoo>) -> PeerCommandFor {
    Box::new(move |name: &str| kazoo.once(name))
}

/// Reads a server's counters with its command `srvr`. `None` if it does not tell them.
fn ask_for_counts(host: &str, port: u16) -> Option<Commands> {
    read_commands(&reply_of((host, port), b"srvr").ok()?)
}

/// Parses the number of requests that the server has received, and of its ensemble's transactions.
fn read_commands(text: &str) -> Option<Commands> {
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    let transactions = u64::from_str_radix(value("Zxid: 0x")?.trim(), 16).ok()?;
    Some(Commands { scripts: value("Received: ")?.trim().parse().ok()?, all: transactions })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_counts_are_read() {
        let commands =
            read_commands("Latency min/avg/max: 0/0.0/0\nReceived: 7\nSent: 6\nZxid: 0x1f\nMode: standalone\n");
        let commands = commands.expect("both are there");
        assert_eq!((commands.scripts, commands.all), (7, 31));
    }
}
