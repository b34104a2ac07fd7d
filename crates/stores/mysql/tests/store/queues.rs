//! Long queues: what they cost, and that the rules hold although a client reads only parts of them.

use fencepost_core::{
    claim::{Claim, Claimant, Claimed, Mode, Patience, Release},
    clock::ManualClock,
    error::Applied,
    owner::Owner,
    record::{ClaimOutcome, MAX_CLAIMS, Now, Record},
    store::Store,
};
use futures_util::future::join_all;
use mysql_async::{Conn, prelude::Queryable};
use serde_json::{Value, json};

use super::{relay::Relay, *};

const LONG: Duration = Duration::from_secs(600);
const PERMIT: Mode = Mode::Permits { count: 1, of: 2 };

/// How the waiters of a rush end.
#[derive(Clone, Copy, Debug)]
enum End {
    Served,
    GivenUp,
}

/// It runs alone, since the traffic grows with the time that the waiters wait.
#[test]
#[ignore = "needs MariaDB; alone"]
fn w2_a_queue_of_clients_costs_each_the_same_at_ten_times_the_length() {
    let server = without_time(MysqlServer::start());
    for mode in [Mode::Exclusive, PERMIT] {
        let [short, long] = [6, 60].map(|clients| rush(&server, clients, 1, mode, End::Served));
        assert_linear(&format!("{mode:?}"), short, long);
    }
}

#[test]
#[ignore = "needs MariaDB; load"]
fn w2_a_queue_of_tasks_costs_each_the_same_at_ten_times_the_length() {
    tasks_cost_the_same(10);
}

/// It runs alone, since the traffic grows with the time that the waiters wait.
#[test]
#[ignore = "needs MariaDB; load; alone"]
fn w2_a_thousand_tasks_cost_each_as_much_as_a_hundred() {
    tasks_cost_the_same(100);
}

fn tasks_cost_the_same(tasks: u64) {
    let server = without_time(MysqlServer::start());
    let kinds = [Mode::Exclusive, Mode::Shared, PERMIT].map(|mode| (mode, End::Served));
    for (mode, end) in kinds.into_iter().chain([(Mode::Exclusive, End::GivenUp)]) {
        let [short, long] = [tasks, 10 * tasks].map(|tasks| rush(&server, 1, tasks, mode, end));
        assert_linear(&format!("{mode:?}, {end:?}"), short, long);
    }
}

/// Bytes for each waiter. The number of a client's polls follows the time, so those of a crowd count apart.
#[derive(Clone, Copy, Debug)]
struct Cost {
    traffic: u64,
    one_poll: u64,
    memory: u64,
}

fn assert_linear(what: &str, short: Cost, long: Cost) {
    println!("{what}: {short:?}, and at ten times the length {long:?}");
    // A batch can serve a short queue for less than it costs to extend the places of a long one, which waits longer.
    assert!(long.traffic < short.traffic.max(8192) * 7 / 4 && long.one_poll < 4096);
    // The peak depends on which changes of the whole row overlap. With a copy for each waiter, the factor would be ten.
    assert!(long.memory < short.memory * 4);
}

/// All tasks of a client come at once to a lock that is held. The allocator counts for one thread, so all run on this
/// one.
fn rush(server: &MysqlServer, clients: u64, tasks: u64, mode: Mode, end: End) -> Cost {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let lock = format!("{clients} {tasks} {mode:?} {end:?}");
    let (relay, holding, stores) = runtime.block_on(async {
        let relay = Relay::before(server).await;
        let mut stores = Vec::new();
        for _ in 0..clients {
            stores.push(open(&as_app(&format!("{}&timeout=1m", relay.url))).await.unwrap());
        }
        (relay, open(&as_app(&server.url())).await.unwrap(), stores)
    });
    let before = relay.traffic();

    let rushing = async {
        let all = if mode == PERMIT { Mode::Permits { count: 2, of: 2 } } else { Mode::Exclusive };
        let holder = claim_as(&lock, LONG, all);
        granted(&holding, &holder).await;
        let each = stores.iter().flat_map(|store| (0..tasks).map(|_| (store.clone(), labelled(&lock, mode, 200))));
        let waiters: Vec<_> = each.collect();
        // Clients come one after the other. Otherwise this machine's speed would decide how many must try again.
        for of_client in waiters.chunks(tasks as usize) {
            join_all(of_client.iter().map(|(store, waiter)| queued(store, waiter))).await;
        }

        let finish = async |(store, waiter): &(Arc<dyn Store>, Claim)| {
            if let End::Served = end {
                answered(LONG, "its turn comes", async || store.turn(waiter).await).await;
            }
            assert_eq!(
                answered(LONG, "it ends", async || store.release(&waiter.holding).await).await,
                Release::Released
            );
        };

        if let End::Served = end {
            _ = release(&holding, &holder).await;
        }
        join_all(waiters.iter().map(finish)).await;
    };

    let memory =
        allocation_counter::measure(|| runtime.block_on(within(LONG / 2, "all waiters end", rushing))).bytes_max;
    let traffic = relay.traffic();
    let (polls, one_poll) = match clients {
        1 => (traffic.poll_bytes, 0),
        _ => (0, traffic.poll_bytes / traffic.polls.max(1)),
    };
    let waiters = clients * tasks;
    Cost { traffic: (traffic.other_bytes - before.other_bytes + polls) / waiters, one_poll, memory: memory / waiters }
}

/// A claim whose label is about so long, and looks like parts of the row.
fn labelled(lock: &str, mode: Mode, length: usize) -> Claim {
    let note = r#"}]}{"waiters":[{"lasts":1,"#.repeat(length / 32);
    let claimant = Claimant { labels: vec![("이름".to_owned(), note)], ..Claimant::here() };
    Claim { claimant: Arc::new(claimant), ..(*claim_as(lock, LONG, mode)).clone() }
}

on_both_servers!(w3_a_long_queue_follows_the_rules_of_the_record);

async fn w3_a_long_queue_follows_the_rules_of_the_record(start: Start) {
    let server = without_time(start(&[]));
    let store = open(&as_app(&server.url())).await.unwrap();
    let now = Now::exact(1_700_000_000_000_000);
    let mut random = fastrand::Rng::with_seed(78);

    for lock in ["lock", "semaphore"] {
        let mut model = Record::default();
        let mut claims: Vec<Claim> = Vec::new();
        for step in 0..110 {
            if claims.is_empty() || step < 40 || random.u8(..3) == 0 {
                let mode = match lock {
                    "lock" if step % 16 < 6 || step % 3 == 0 && step > 32 => Mode::Exclusive,
                    "lock" => Mode::Shared,
                    _ => Mode::Permits { count: [1, 1, 1, 1, 2, 8][random.usize(..6)], of: 8 },
                };
                let new = labelled(lock, mode, [0, 100, 100, 2500][random.usize(..4)]);
                let patience = if random.u8(..8) == 0 { Patience::Once } else { Patience::Queue };
                match (store.claim(&new, patience).await.unwrap(), model.claim(now, &new, patience).unwrap()) {
                    (Claimed::Granted(grant), ClaimOutcome::Granted { slots, .. }) => assert_eq!(*grant.slots, *slots),
                    (Claimed::Queued(found), ClaimOutcome::Queued(expected))
                    | (Claimed::Busy(found), ClaimOutcome::Busy(expected)) => assert_eq!(found.ahead, expected.ahead),
                    different => panic!("{lock}, step {step}: {different:?}"),
                }
                claims.push(new);
            } else {
                let ending = claims.remove(if random.u8(..3) == 0 { random.usize(..claims.len()) } else { 0 });
                assert_eq!(release(&store, &ending).await, model.release(now, ending.owner()).unwrap());
            }

            let found = store.inspect(Some(&name(lock))).await.unwrap().pop();
            let (holders, waiters) = found.map(|state| (state.holders, state.waiters)).unwrap_or_default();
            let holders: Vec<_> = holders.iter().filter_map(|hold| hold.owner).collect();
            assert_eq!(holders, model.holders.iter().map(|hold| hold.owner).collect::<Vec<_>>(), "{lock}, step {step}");
            assert!(waiters == model.shown(now, name(lock)).waiters, "{lock}, step {step}");
        }
    }
}

on_both_servers!(w3_a_client_extends_its_own_places_without_moving_the_queue);

async fn w3_a_client_extends_its_own_places_without_moving_the_queue(start: Start) {
    let server = start(&[]);
    let mut admin = Conn::from_url(server.url()).await.unwrap();
    let relay = Relay::before(&server).await;
    let clock = Arc::new(ManualClock::new());
    let store = crate::open_on(&relay.url, clock.clone()).await.unwrap();
    take(&store, "x", LONG).await;

    let mut ours = Vec::new();
    for _ in 0..20 {
        let waiter = Arc::new(labelled("x", Mode::Exclusive, 100));
        drop(queue(&store, &waiter).await);
        ours.push(json!(waiter.owner().to_string()));
    }

    // First as the server writes JSON. Then with 900 waiters of others in between, and as clients write it.
    for round in 0..3 {
        let mut before = waiters(&mut admin).await;
        if round == 1 {
            before.splice(1..1, strangers(&before[0], 900));
            set_waiters(&mut admin, &before).await;
        } else if round == 2 {
            let lost = before.remove(910);
            set_waiters(&mut admin, &before).await;
            before.push(lost); // it takes a new place
        }

        let traffic = relay.traffic().other_bytes;
        tokio::time::sleep(ms(5)).await;
        clock.advance(Duration::from_secs(10));

        let mut after = Vec::new();
        eventually(SOON * 4, "our places last longer", async || {
            after = waiters(&mut admin).await;
            let pairs = before.iter().zip(&after);
            pairs.filter(|(before, after)| before["lasts"].as_u64() < after["lasts"].as_u64()).count() >= ours.len()
        })
        .await;
        assert_eq!(after.len(), before.len());

        for (before, after) in before.iter().zip(&after) {
            assert!(before["owner"] == after["owner"] && before["claimant"] == after["claimant"]);
            assert_eq!(before["lasts"] != after["lasts"], ours.contains(&before["owner"]));
        }
        let traffic = relay.traffic().other_bytes - traffic;
        assert!(traffic < 100_000, "{traffic} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w3_a_client_with_very_many_places_extends_them_by_one_write() {
    let server = without_time(MysqlServer::start());
    let mut admin = Conn::from_url(server.url()).await.unwrap();
    let clock = Arc::new(ManualClock::new());
    let url = as_app(&server.url());
    let store = crate::open_on(&url, clock.clone()).await.unwrap();
    take(&store, "x", LONG).await;
    for _ in 0..128 {
        queued(&store, &claim("x", LONG)).await;
    }
    let fresh = waiters(&mut admin).await;
    let mut aged = fresh.clone();
    aged.iter_mut().for_each(|waiter| waiter["lasts"] = json!(1_700_000_020_000_u64));
    set_waiters(&mut admin, &aged).await;
    let updates = status(&server, "Com_update");
    clock.advance(Duration::from_secs(10));
    eventually(SOON * 4, "all places last longer", async || waiters(&mut admin).await == fresh).await;
    assert_eq!(status(&server, "Com_update") - updates, 1);
}

on_both_servers!(w1_dead_writers_keep_no_reader_from_the_other_readers);

async fn w1_dead_writers_keep_no_reader_from_the_other_readers(start: Start) {
    let server = without_time(start(&[]));
    let mut admin = Conn::from_url(server.url()).await.unwrap();
    for writers in [1, 50] {
        let clock = Arc::new(ManualClock::new());
        let url = as_app(&server.url());
        let store = crate::open_on(&url, clock.clone()).await.unwrap();
        let gone = open(&as_app(&server.url())).await.unwrap();
        let lock = writers.to_string();
        granted(&store, &claim_as(&lock, Duration::from_secs(86_400), Mode::Shared)).await;
        for _ in 0..writers {
            queued(&gone, &claim(&lock, LONG)).await;
        }

        gone.close().await;
        admin
            .query_drop("UPDATE fencepost_locks SET others = REPLACE(others, '170000003', '170000002')")
            .await
            .unwrap();

        let turn = queue(&store, &claim_as(&lock, LONG, Mode::Shared)).await;
        admin
            .query_drop("UPDATE fencepost_locks SET others = REPLACE(others, '170000002', '160000002')")
            .await
            .unwrap();
        eventually(SOON * 4, "the reader joins the other", async || {
            clock.advance(ms(500));
            turn.is_finished()
        })
        .await;
        turn.await.unwrap().unwrap();
    }
}

/// All clients of a queue notice the end of a lease.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w2_a_waiter_far_back_leaves_an_ended_lease_to_those_before_it_at_first() {
    let server = MysqlServer::start();
    let mut admin = Conn::from_url(server.url()).await.unwrap();
    let clock = Arc::new(ManualClock::new());
    let store = crate::open_on(&server.url(), clock.clone()).await.unwrap();
    let gone = client(&server).await;
    take(&gone, "x", LONG).await;
    queued(&gone, &claim("x", LONG)).await;
    gone.close().await;

    let first = waiters(&mut admin).await.remove(0);
    set_waiters(&mut admin, &strangers(&first, 60)).await;
    queued(&store, &claim("x", LONG)).await;
    server.sql("UPDATE fencepost_locks SET expires_at = 0, served = served + 1"); // so that the next poll reads the row

    for _ in 0..4 {
        clock.advance(ms(200));
        tokio::time::sleep(ms(100)).await;
    }
    assert_eq!(waiters(&mut admin).await.len(), 61);
    eventually(SOON * 4, "it passes the lock on", async || {
        clock.advance(ms(200));
        waiters(&mut admin).await.len() < 61
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB"]
async fn w2_a_release_does_not_wait_for_the_tasks_that_arrive() {
    let server = without_time(MysqlServer::start());
    let store = open(&as_app(&server.url())).await.unwrap();
    let holder = take(&store, "x", LONG).await;
    queued(&store, &claim_as("x", LONG, Mode::Shared)).await; // no single statement passes the lock to a reader
    let arrived = std::cell::Cell::new(0);
    let arrive = async |_| {
        queued(&store, &claim("x", LONG)).await;
        arrived.set(arrived.get() + 1);
    };
    tokio::select! {
        biased;
        _ = join_all((0..100).map(arrive)) => panic!("the release came last"),
        _ = release(&store, &holder) => assert!(arrived.get() < 50, "{arrived:?}"),
    }
}

on_both_servers!(c2_a_full_queue_refuses_at_once);

async fn c2_a_full_queue_refuses_at_once(start: Start) {
    let server = start(&[]);
    let mut admin = Conn::from_url(server.url()).await.unwrap();
    let relay = Relay::before(&server).await;
    let store = open(&format!("{}&timeout=1m", relay.url)).await.unwrap();
    let holder = take(&store, "x", LONG).await;
    queued(&store, &claim("x", LONG)).await;
    let mut all = waiters(&mut admin).await;
    all[0]["lasts"] = json!(9_000_000_000_000_u64);
    all.extend(strangers(&all[0], MAX_CLAIMS - 3));
    set_waiters(&mut admin, &all).await;

    let last = claim("x", LONG);
    queued(&store, &last).await;
    for mode in [Mode::Exclusive, Mode::Shared] {
        let error = store.claim(&claim_as("x", LONG, mode), Patience::Queue).await.unwrap_err();
        assert!(error.to_string().contains("5000 clients hold this lock or wait for it"), "{error}");
        assert!(error.applied() == Applied::No && !error.is_worth_waiting_out());
    }
    assert!(is_renewed(&renewed(&store, &holder).await));

    _ = release(&store, &last).await;
    queued(&store, &claim("x", LONG)).await;
    assert!(relay.traffic().other_bytes < 100_000, "{:?}", relay.traffic());
}

/// Each client's statement keeps the row while the server writes its log. All of them would take three seconds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MariaDB, strace; load; alone"]
async fn r1_a_crowd_on_a_slow_disk_keeps_no_renewal_from_the_row() {
    let server = MysqlServer::start_with(&["log-bin=binlog", "server-id=1"]);
    let holding = client(&server).await;
    let holder = take(&holding, "x", LONG).await;
    let stores = join_all((0..30).map(|_| client(&server))).await;
    let _slow = fencepost_servers::SlowDisk::of_log(server.pid(), ms(100)).unwrap();
    let join = async |store: &Arc<dyn Store>| {
        let waiter = claim("x", LONG);
        answered(LONG, "it joins", async || store.claim(&waiter, Patience::Queue).await).await
    };

    let renew = async {
        loop {
            tokio::time::sleep(ms(300)).await;
            assert!(is_renewed(&Ok(renewed(&holding, &holder).await.unwrap())));
        }
    };
    tokio::select! {
        _ = join_all(stores.iter().map(join)) => {}
        never = renew => never,
    }
}

on_both_servers!(r1_a_waiter_that_has_waited_for_the_row_gives_way);

async fn r1_a_waiter_that_has_waited_for_the_row_gives_way(start: Start) {
    let server = start(&[]);
    let mut admin = Conn::from_url(server.url()).await.unwrap();
    let clock = Arc::new(ManualClock::new());
    let store = crate::open_on(&server.url(), clock).await.unwrap();
    take(&store, "x", LONG).await;
    queued(&store, &claim("x", LONG)).await;
    let updates = status(&server, "Com_update");
    admin.query_drop("BEGIN; SELECT 1 FROM fencepost_locks FOR UPDATE").await.unwrap();

    let block = async {
        let joins = "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'UPDATE%'";
        while admin.query_first::<u8, _>(joins).await.unwrap().is_none() {}
        admin.query_drop("DO SLEEP(0.26); COMMIT").await.unwrap();
    };
    let waiter = claim("x", LONG);
    tokio::join!(block, answered(LONG, "it joins", async || store.claim(&waiter, Patience::Queue).await));
    assert_eq!(status(&server, "Com_update") - updates, 2, "the first join changes nothing");
    assert_eq!(waiters(&mut admin).await.len(), 2);
}

/// For the user `app`, the server's clock stands still. So no offer ends, however slow this machine is.
fn without_time(server: MysqlServer) -> MysqlServer {
    server.sql("CREATE USER app; GRANT ALL ON test.* TO app; SET GLOBAL init_connect = 'SET timestamp = 1700000000'");
    server
}

fn as_app(url: &str) -> String {
    url.replace("root@", "app@")
}

/// Copies of a waiter, with other owner tokens.
fn strangers(waiter: &Value, count: usize) -> Vec<Value> {
    let mut copies = vec![waiter.clone(); count];
    copies.iter_mut().for_each(|copy| copy["owner"] = json!(Owner::random().unwrap().to_string()));
    copies
}

/// The queue in the only row.
async fn waiters(admin: &mut Conn) -> Vec<Value> {
    let others: Vec<u8> = admin.query_first("SELECT others FROM fencepost_locks").await.unwrap().unwrap();
    serde_json::from_value(serde_json::from_slice::<Value>(&others).unwrap()["waiters"].take()).unwrap()
}

/// Writes the queue as a client does.
async fn set_waiters(admin: &mut Conn, waiters: &[Value]) {
    let waiters: Vec<fencepost_core::record::StoredWaiter> = serde_json::from_value(json!(waiters)).unwrap();
    let others = format!(r#"{{"v":1,"waiters":{}}}"#, serde_json::to_string(&waiters).unwrap());
    admin.exec_drop("UPDATE fencepost_locks SET version = version + 1, others = ?", (others,)).await.unwrap();
}

on_both_servers!(w3_a_long_queue_passes_the_lock_on_in_order_without_being_parsed);

async fn w3_a_long_queue_passes_the_lock_on_in_order_without_being_parsed(start: Start) {
    const WAITERS: usize = 48;
    let server = start(&[]);
    server.sql("SET GLOBAL log_output = 'TABLE', general_log = ON");
    let store = client(&server).await;
    let mut holder = take(&store, "x", TTL).await;
    let label_bytes = |place| if place == 7 { 5000 } else { place * 10 };
    let waiters: Vec<_> = (0..WAITERS).map(|place| labelled("x", Mode::Exclusive, label_bytes(place))).collect();
    for waiter in &waiters {
        queued(&store, waiter).await;
    }

    let mut last_fence = None;
    for (place, waiter) in waiters.into_iter().enumerate() {
        assert_eq!(release(&store, &holder).await, Release::Released);
        let fence = within(SOON, "the next one's turn", store.turn(&waiter)).await.unwrap().fence;
        assert!(fence > std::mem::replace(&mut last_fence, fence));
        let state = store.inspect(Some(waiter.name())).await.unwrap().remove(0);
        assert_eq!((&state.holders[0].claimant, state.waiters.len()), (&*waiter.claimant, WAITERS - place - 1));
        holder = Arc::new(waiter);
    }
    let parsed = server.sql(
        "SELECT COUNT(*) FROM mysql.general_log WHERE command_type <> 'Prepare' \
         AND argument LIKE 'UPDATE%' AND argument LIKE '%JSON_REMOVE%'",
    );
    // The waiter with long labels gets the usual statement, and so do the last 15, whose queue is short.
    assert_eq!(parsed, ["16"]);
}
