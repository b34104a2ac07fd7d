//! Ten times the size costs about ten times as much.

use fencepost::{
    cell::Edit,
    claim::{Mode, Release, Renewal, Want},
};

use super::*;

/// The steps of [`cost_of_permits`].
const STEPS: [&str; 4] = ["taking", "reading one holder", "renewing all", "releasing"];

/// The steps of [`cost_of_detached_readers`].
const READER_STEPS: [&str; 5] =
    ["taking and reading each", "renewing all", "renewing all at another client", "releasing", "renewing lost leases"];

/// The steps of [`cost_of_detached_waiters`].
const WAITER_STEPS: [&str; 2] = ["serving waiters", "serving waiters that another client releases"];

#[test]
#[ignore = "needs Redis"]
fn permits_on_redis() {
    let server: RedisServer = set_up::REDIS.start_as(&[]);
    check_traffic_of_permits(&server.url(), server.address());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn permits_on_postgres() {
    let server: PostgresServer = set_up::POSTGRES.start_as(&[]);
    migrate(&server.url("postgres"));
    check_traffic_of_permits(&server.url("postgres"), server.address());
}

#[test]
#[ignore = "needs MariaDB"]
fn permits_on_mariadb() {
    let server: MysqlServer = set_up::MARIADB.start_as(&[]);
    check_traffic_of_permits(&server.url(), server.address());
}

#[test]
#[ignore = "needs strace"]
fn permits_in_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    let _turn = ONE_AT_A_TIME.lock();
    let calls = SystemCalls::of_this_thread();
    check_permits(&format!("file:{}", directory.path().display()), &|| calls.count());
}

#[test]
#[ignore = "needs etcd"]
fn detached_readers_on_etcd() {
    check_traffic_on_etcd(READER_STEPS, cost_of_detached_readers);
}

#[test]
#[ignore = "needs etcd"]
fn detached_waiters_on_etcd() {
    check_traffic_on_etcd(WAITER_STEPS, cost_of_detached_waiters);
}

/// Its connection carries one statement at a time, so each costs a round trip.
#[test]
#[ignore = "needs MariaDB"]
fn mariadb_serves_many_tasks_in_few_round_trips() {
    const MANY: usize = 150;

    let server: MysqlServer = set_up::MARIADB.start_as(&[]);
    let _turn = ONE_AT_A_TIME.lock();
    let counter = Counter::default();
    let mut excesses = Vec::new();
    let mut before = 0;
    let mut limit = |what: &str, most: u64| {
        let now = counter.round_trips.load(Relaxed);
        let trips = now - std::mem::replace(&mut before, now);
        println!("{what}: {trips} round trips");
        excesses.extend((trips > most).then(|| format!("{what}: {trips} round trips are more than {most}")));
    };

    runtime().block_on(async {
        let locks = Locks::open(&patient(&counter.url(&server.url(), server.address()))).await.unwrap();
        let locks = locks.for_efficiency();
        let store = locks.store();
        let jobs = (0..MANY).map(|number| locks.once_per(format!("job/{number}"), LONG).unwrap());
        join_all(jobs.map(async |job| job.run_if_due(async { Ok::<_, std::io::Error>(()) }).await.unwrap())).await;
        let claims = permits(MANY);
        join_all(claims.iter().map(async |claim| store.claim(claim, Patience::Once).await.unwrap())).await;
        let counter = locks.cell::<usize>("counter").unwrap();
        limit("the set-up", u64::MAX);

        assert_eq!(locks.jobs().list().await.unwrap().iter().filter(|job| job.last_success.is_some()).count(), MANY);
        limit("listing jobs", 12);
        let holders = join_all(claims.iter().map(|claim| store.holder(claim.name(), claim.owner()))).await;
        assert!(holders.into_iter().all(|holder| holder.unwrap().is_some()));
        limit("reading holders", 24);
        assert!(store.renew(&claims).await.iter().all(|answer| matches!(answer, Ok(Renewal::Renewed { .. }))));
        limit("renewing permits", 4);
        let add = async |_| counter.update(|count| Edit::Write(count.unwrap_or(0) + 1)).await.unwrap();
        join_all((0..MANY).map(add)).await;
        assert_eq!(counter.read().await.unwrap(), Some(MANY));
        limit("updating one cell", 8 * MANY as u64);
        locks.close().await;
    });
    assert!(excesses.is_empty(), "{excesses:#?}");
}

fn check_traffic_of_permits(url: &str, server: SocketAddr) {
    let _turn = ONE_AT_A_TIME.lock();
    let counter = Counter::default();
    let traffic = || counter.bytes.load(Relaxed) + counter.reply_bytes.load(Relaxed);
    check_permits(&patient(&counter.url(url, server)), &traffic);
}

fn check_traffic_on_etcd<const N: usize>(
    steps: [&str; N],
    cost: impl AsyncFn(&str, usize, &dyn Fn() -> u64) -> [u64; N],
) {
    let server: EtcdCluster = set_up::ETCD.start_as(&[]);
    let _turn = ONE_AT_A_TIME.lock();
    let counter = Counter::default();
    let traffic = || counter.bytes.load(Relaxed) + counter.reply_bytes.load(Relaxed);
    let url = patient(&counter.url(&server.url(), server.address(0)));
    check_growth(steps, |size| runtime().block_on(cost(&url, size, &traffic)));
}

fn check_permits(url: &str, count: &dyn Fn() -> u64) {
    check_growth(STEPS, |size| runtime().block_on(cost_of_permits(url, size, count)));
}

fn check_growth<const N: usize>(steps: [&str; N], cost: impl Fn(usize) -> [u64; N]) {
    let [few, many] = [15, 150].map(cost);
    println!("{steps:?}: {few:?}, then {many:?}");
    let steep: Vec<_> = (0..N).filter(|step| many[*step] > 15 * few[*step]).map(|step| steps[step]).collect();
    assert!(steep.is_empty(), "{steep:?} grew too fast: {few:?}, then {many:?}");
}

/// One client takes so many permits of a semaphore one by one, and keeps them all.
async fn cost_of_permits(url: &str, size: usize, count: &dyn Fn() -> u64) -> [u64; STEPS.len()] {
    let locks = Locks::open(url).await.unwrap().for_efficiency();
    let store = locks.store();
    let claims = permits(size);
    let mut step = steps_of(count);

    for (slot, claim) in (0..).zip(&claims) {
        let claimed = store.claim(claim, Patience::Once).await.unwrap();
        assert_matches!(claimed, Claimed::Granted(grant) if *grant.slots == [slot]);
    }
    let taking = step();
    for claim in &claims {
        assert!(store.holder(claim.name(), claim.owner()).await.unwrap().is_some());
    }
    let reading = step();
    if locks.capabilities().expires {
        assert!(store.renew(&claims).await.iter().all(|answer| matches!(answer, Ok(Renewal::Renewed { .. }))));
    }
    let renewing = step();
    for claim in &claims {
        assert_eq!(store.release(&claim.holding).await.unwrap(), Release::Released);
    }
    let releasing = step();
    locks.close().await;
    [taking, reading, renewing, releasing]
}

/// One client detaches so many readers of one lock, as a service does. Another one knows only their owner tokens.
async fn cost_of_detached_readers(url: &str, size: usize, count: &dyn Fn() -> u64) -> [u64; READER_STEPS.len()] {
    let locks = Locks::open(url).await.unwrap().for_efficiency();
    let other = Locks::open(url).await.unwrap().for_efficiency();
    let store = locks.store();
    let readers = claims_on(&format!("costs/readers/{size}"), Mode::Shared, 2 * size);
    let (leaving, staying) = readers.split_at(size);
    let is_renewed = |answer: &Result<_, _>| matches!(answer, Ok(Renewal::Renewed { .. }));
    let mut step = steps_of(count);

    for reader in &readers {
        assert_matches!(store.claim(reader, Patience::Once).await, Ok(Claimed::Granted(_)));
        assert_matches!(store.detach(reader).await, Ok(Some(Renewal::Renewed { .. })));
        assert!(store.holder(reader.name(), reader.owner()).await.unwrap().is_some());
    }
    let taking = step();
    assert!(store.renew(&readers).await.iter().all(is_renewed));
    let renewing = step();
    assert!(other.store().renew(staying).await.iter().all(is_renewed));
    let renewing_elsewhere = step();
    for reader in leaving {
        assert_eq!(store.release(&reader.holding).await.unwrap(), Release::Released);
    }
    let releasing = step();
    assert!(store.renew(leaving).await.iter().all(|answer| matches!(answer, Ok(Renewal::Lost(_)))));
    let losing = step();

    locks.close().await;
    other.close().await;
    [taking, renewing, renewing_elsewhere, releasing, losing]
}

/// So many waiters of one client get a lock in turn. Each is detached and then released, as in a service.
async fn cost_of_detached_waiters(url: &str, size: usize, count: &dyn Fn() -> u64) -> [u64; WAITER_STEPS.len()] {
    let locks = Locks::open(url).await.unwrap().for_efficiency();
    let other = Locks::open(url).await.unwrap().for_efficiency();
    let store = locks.store();
    let mut costs = [0; WAITER_STEPS.len()];

    for (cost, releasing) in costs.iter_mut().zip([store, other.store()]) {
        let claims = claims_on("costs/waiters", Mode::Exclusive, 1 + size);
        let (holder, waiters) = claims.split_first().unwrap();
        assert_matches!(store.claim(holder, Patience::Once).await, Ok(Claimed::Granted(_)));
        let mut turns = Vec::new();
        for waiter in waiters {
            assert_matches!(store.claim(waiter, Patience::Queue).await, Ok(Claimed::Queued(_)));
            let (store, waiter) = (store.clone(), waiter.clone());
            turns.push(tokio::spawn(async move { store.turn(&waiter).await }));
        }

        let before = count();
        assert_eq!(store.release(&holder.holding).await.unwrap(), Release::Released);
        for (waiter, turn) in waiters.iter().zip(turns) {
            turn.await.unwrap().unwrap();
            assert_matches!(store.detach(waiter).await, Ok(Some(Renewal::Renewed { .. })));
            assert_eq!(releasing.release(&waiter.holding).await.unwrap(), Release::Released);
        }
        *cost = count() - before;
    }

    locks.close().await;
    other.close().await;
    costs
}

/// Returns a function that tells how far the count has risen since its last call.
fn steps_of(count: &dyn Fn() -> u64) -> impl FnMut() -> u64 {
    let mut before = count();
    move || {
        let now = count();
        now - std::mem::replace(&mut before, now)
    }
}

fn permits(size: usize) -> Vec<Arc<Claim>> {
    claims_on("costs/permits", Mode::Permits { count: 1, of: size as u32 }, size)
}

fn claims_on(name: &str, mode: Mode, size: usize) -> Vec<Arc<Claim>> {
    let claimant = Arc::new(Claimant::here());
    let claim = |_| {
        let holding = Holding::one(Want { name: LockName::new(name).unwrap(), mode }, Owner::random().unwrap());
        Arc::new(Claim { holding, ttl: Ttl::new(LONG).unwrap(), claimant: claimant.clone() })
    };
    (0..size).map(claim).collect()
}
