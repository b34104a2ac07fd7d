//! The instructions of Redis. Free locks are compared with the commands of the crate rslock: `SET NX PX`, and a script
//! that compares and deletes.
//!
//! The limits have about 5 % to spare, since each character of the host's name makes a record longer.

use std::{collections::VecDeque, sync::Arc};

use fencepost::{
    Efficiency, LockName, Locks, Ttl,
    claim::{Claim, Claimant, Claimed, Holding, Patience, Release},
    lock::Owner,
    patterns::atomic::redis::Amounts,
};
use fencepost_servers::{RedisServer, set_up};
use futures_util::future::join_all;
use redis::{aio::MultiplexedConnection, pipe};

use super::{Guards, Turns};
use crate::{LONG, ONE_AT_A_TIME, TIMES, callgrind::Callgrind, take_and_release};

#[test]
#[ignore = "needs Redis, valgrind"]
fn redis_runs_no_more_instructions() {
    let server: RedisServer = set_up::REDIS.start_as(&["--appendonly", "no"]);
    let url = server.url();
    let _turn = ONE_AT_A_TIME.lock();
    let mut guards = Guards::new(Callgrind::redis(server));
    let clients = [(); 2].map(|()| guards.client(&url));
    let fenced = [(); 2].map(|()| guards.client(&format!("{url}?fence=clock")));
    let [locks, _] = &clients;
    let settings = redis::AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
    let client = redis::Client::open(url).unwrap();
    let mut bare = guards.runtime.block_on(client.get_multiplexed_async_connection_with_config(&settings)).unwrap();

    for (what, locks, tasks, percent) in [
        ("a free lock", locks, 1, 160),
        ("8 free locks", locks, 8, 103),
        ("32 free locks", locks, 32, 95),
        ("a free lock with a fence", &fenced[0], 1, 370),
        ("32 free locks with fences", &fenced[0], 32, 220),
    ] {
        guards.check_beside_rslock(what, locks, tasks, percent, &mut bare);
    }

    guards.callgrind.server.cli(&["MSET", "from", "1000000", "to", "0"]);
    guards.check("a transfer under two free locks", 385, async || {
        let mut both = locks.several(["from", "to"]).attempt().await.unwrap().acquired().unwrap();
        Amounts::on(&mut bare).transfer("from", "to", 1).await.unwrap().unwrap();
        _ = both.release().await.unwrap();
    });

    let mut turns = Turns::new(&clients, [&["one"], &["one"]]);
    guards.check("a hand-over to the only waiter", 505, async || turns.hand_over().await);
    for (what, clients, limit) in [("a turn in a queue", &clients, 400), ("a turn with a fence", &fenced, 560)] {
        let mut queue = guards.runtime.block_on(Queue::at(what, clients));
        guards.check(what, limit, async || queue.turn().await);
        guards.runtime.block_on(join_all(clients.iter().map(Locks::close))); // their heartbeats would count later
    }
    guards.finish();
}

impl Guards<RedisServer> {
    /// Each task takes and releases its own lock. That may cost `percent` of rslock's commands for as many locks.
    fn check_beside_rslock(
        &mut self,
        what: &str,
        locks: &Locks<Efficiency>,
        tasks: usize,
        percent: u64,
        bare: &mut MultiplexedConnection,
    ) {
        // Redis collects Lua's garbage after every 50 scripts, so a round needs several times as many.
        let repeats = (256 / tasks as u64).div_ceil(TIMES);
        let names: Vec<_> = (0..tasks).map(|number| format!("costs/{number}")).collect();
        let script = include_str!("../../../src/baseline/compare_and_delete.lua");
        let hash = self.callgrind.server.cli(&["SCRIPT", "LOAD", script]);
        let peer = self.callgrind.thousands(&format!("{what}, by rslock"), repeats, u64::MAX, || {
            (0..repeats * TIMES).for_each(|_| self.runtime.block_on(as_rslock(bare, &hash, &names)));
        });
        let ours = self.callgrind.thousands(what, repeats, peer * percent / 100, || {
            for _ in 0..repeats {
                self.runtime.block_on(join_all(names.iter().map(|name| take_and_release(locks, name))));
            }
        });
        println!("{what}: {} % of rslock's instructions", ours * 100 / peer);
        if ours > peer * percent / 100 {
            self.excesses
                .push(format!("{what}: {ours} is more than {percent} % of rslock's {peer} thousand instructions"));
        }
    }
}

/// Takes all locks in one pipeline, and releases them in another.
async fn as_rslock(connection: &mut MultiplexedConnection, script: &str, names: &[String]) {
    let mut take = pipe();
    let mut release = pipe();
    for name in names {
        let token = &Owner::random().unwrap().to_string()[..20];
        take.cmd("SET").arg(&[name, token, "NX", "PX", "30000"]);
        release.cmd("EVALSHA").arg(&[script, "1", name, token]);
    }
    take.exec_async(connection).await.unwrap();
    let released: Vec<bool> = release.query_async(connection).await.unwrap();
    assert!(!released.contains(&false));
}

/// A lock with a holder and three waiters, of two clients in turn.
struct Queue<'a> {
    name: LockName,
    claimant: Arc<Claimant>,
    /// The holder comes first.
    claims: VecDeque<(&'a Locks<Efficiency>, Claim)>,
}

impl<'a> Queue<'a> {
    async fn at(name: &str, clients: &'a [Locks<Efficiency>; 2]) -> Self {
        let claimant = Arc::new(Claimant::here());
        let mut queue = Self { name: LockName::new(name).unwrap(), claimant, claims: VecDeque::new() };
        for client in clients.iter().cycle().take(4) {
            queue.join(client).await;
        }
        queue
    }

    async fn join(&mut self, client: &'a Locks<Efficiency>) {
        let holding = Holding::exclusive(self.name.clone(), Owner::random().unwrap());
        let claim = Claim { holding, ttl: Ttl::new(LONG).unwrap(), claimant: self.claimant.clone() };
        let claimed = client.store().claim(&claim, Patience::Queue).await.unwrap();
        assert_eq!(matches!(claimed, Claimed::Granted(_)), self.claims.is_empty());
        self.claims.push_back((client, claim));
    }

    /// The holder releases, the first waiter confirms, and the holder's client joins the queue again.
    async fn turn(&mut self) {
        let (holder, held) = self.claims.pop_front().unwrap();
        let (next, claim) = &self.claims[0];
        let (released, granted) = tokio::join!(holder.store().release(&held.holding), next.store().turn(claim));
        assert_eq!(released.unwrap(), Release::Released);
        granted.unwrap();
        self.join(holder).await;
    }
}
