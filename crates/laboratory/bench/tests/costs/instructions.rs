//! The instructions that a server runs for the requests of the real client, in thousands.
//!
//! The limits have 3 to 6 % to spare. They hold for the servers of Debian 12 on x86-64; another build counts
//! differently. A waiter's client checks its claims every two seconds, so the rounds of a busy machine count more.

mod redis;

use std::{assert_matches, sync::Arc};

use fencepost::{
    Efficiency, LockName, Locks, Ttl,
    claim::{Claim, Claimant, Claimed, Holding, Mode, Patience, Release, Want},
    lock::Owner,
    patterns::atomic::postgres::Amounts,
};
use fencepost_servers::{PostgresServer, set_up};
use tokio::runtime::Runtime;
use tokio_postgres::NoTls;

use crate::{LONG, ONE_AT_A_TIME, callgrind::Callgrind, migrate, patient, runtime};

/// Operations in one round. Some work of the server comes only every few turns, such as the cleaning of a page.
const OPERATIONS: u64 = 24;

#[test]
#[ignore = "needs PostgreSQL, valgrind"]
fn postgres_runs_no_more_instructions() {
    // A release of several locks polls until its commit is flushed. With a quick writer, the load decides less how
    // often.
    let server: PostgresServer = set_up::POSTGRES.start_as(&["autovacuum=off", "wal_writer_delay=1ms"]);
    let url = server.url("postgres");
    migrate(&url);
    let accounts = "CREATE TABLE accounts (name text PRIMARY KEY, balance bigint NOT NULL); \
                    INSERT INTO accounts VALUES ('from', 1000000), ('to', 0)";
    server.sql("postgres", accounts);
    let _turn = ONE_AT_A_TIME.lock();
    let mut guards = Guards::new(Callgrind::postgres(server));
    let clients = [(); 2].map(|()| guards.client(&url));
    let [locks, _] = &clients;

    guards.check("a free lock", 303, async || {
        _ = locks.lock("free").attempt().await.unwrap().acquired().unwrap().release().await.unwrap();
    });

    let (mut bank, connection) = guards.runtime.block_on(tokio_postgres::connect(&url, NoTls)).unwrap();
    guards.runtime.spawn(connection);
    let amounts = guards.runtime.block_on(Amounts::of("accounts", "name", "balance").prepare(&bank)).unwrap();
    guards.check("a transfer under two free locks", 970, async || {
        let mut both = locks.several(["from", "to"]).attempt().await.unwrap().acquired().unwrap();
        let transaction = bank.transaction().await.unwrap();
        amounts.transfer(&transaction, &"from", &"to", 1).await.unwrap().unwrap();
        transaction.commit().await.unwrap();
        _ = both.release().await.unwrap();
    });

    let mut turns = Turns::new(&clients, [&["one"], &["one"]]);
    guards.check("a hand-over", 1640, async || turns.hand_over().await);
    let mut turns = Turns::new(&clients, [&["a", "b"], &["b", "c"]]);
    guards.check("two locks with a hand-over", 2100, async || turns.hand_over().await);
    guards.finish();
}

/// Compares the counts of one server with their limits.
struct Guards<S> {
    runtime: Runtime,
    callgrind: Callgrind<S>,
    excesses: Vec<String>,
}

impl<S> Guards<S> {
    fn new(callgrind: Callgrind<S>) -> Self {
        Self { runtime: runtime(), callgrind, excesses: Vec::new() }
    }

    fn client(&self, url: &str) -> Locks<Efficiency> {
        self.runtime.block_on(Locks::open(&patient(url))).unwrap().for_efficiency()
    }

    fn check(&mut self, what: &str, limit: u64, mut operation: impl AsyncFnMut()) {
        let round = || (0..OPERATIONS).for_each(|_| self.runtime.block_on(operation()));
        let thousands = self.callgrind.thousands(what, OPERATIONS, limit, round);
        if thousands > limit {
            self.excesses.push(format!("{what}: {thousands} thousand instructions are more than {limit}"));
        }
    }

    fn finish(self) {
        assert!(self.excesses.is_empty(), "{:#?}", self.excesses);
    }
}

/// Two clients that take turns. They call the store, whose reply shows that a claim waits before the holder releases.
struct Turns<'a> {
    /// Each client with the locks that it wants. The first one is next.
    clients: [(&'a Locks<Efficiency>, &'a [&'a str]); 2],
    claimant: Arc<Claimant>,
    held: Option<Holding>,
}

impl<'a> Turns<'a> {
    fn new([one, other]: &'a [Locks<Efficiency>; 2], names: [&'a [&'a str]; 2]) -> Self {
        Self { clients: [(one, names[0]), (other, names[1])], claimant: Arc::new(Claimant::here()), held: None }
    }

    /// The next client joins the queue, the holder releases, and the next client confirms.
    async fn hand_over(&mut self) {
        let [(next, names), (holder, _)] = self.clients;
        let wants = names.iter().map(|name| Want { name: LockName::new(name).unwrap(), mode: Mode::Exclusive });
        let holding = Holding::several(wants.collect(), Owner::random().unwrap()).unwrap();
        let claim = Claim { holding, ttl: Ttl::new(LONG).unwrap(), claimant: self.claimant.clone() };
        let claimed = next.store().claim(&claim, Patience::Queue).await.unwrap();
        if let Some(held) = &self.held {
            assert_matches!(claimed, Claimed::Queued(_));
            let (released, granted) = tokio::join!(holder.store().release(held), next.store().turn(&claim));
            assert_eq!(released.unwrap(), Release::Released);
            granted.unwrap();
        }
        self.held = Some(claim.holding);
        self.clients.reverse();
    }
}
