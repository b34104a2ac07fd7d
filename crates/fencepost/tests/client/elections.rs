use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use fencepost::{
    ErrorKind, LockName, Locks,
    clock::{BootClock, Clock, ManualClock},
    store::cells::{Change, Expected},
};
use fencepost_servers::RedisServer;

use crate::{
    faults::{Call, Fate, Faulty, pass, settle},
    open_on,
};

#[tokio::test]
async fn a_candidate_asks_again_who_else_waits() {
    let failed = AtomicBool::new(false);
    let faulty = Faulty::new("election-failure", BootClock::shared(), move |call| match call {
        Call::Inspect if !failed.swap(true, Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    let election = faulty.await.locks(BootClock::shared()).election("boss").unwrap();
    assert!(election.campaign("me").priority(1).attempt().await.unwrap().acquired().is_some());
}

/// The candidate's write arrives after it has given up.
#[tokio::test]
async fn c1_a_candidate_that_gives_up_leaves_no_leader_value() {
    let clock = ManualClock::new();
    let (sent, on_its_way) = std::sync::mpsc::channel();
    let written = AtomicBool::new(false);
    let faulty = Faulty::new("election-cancelled", Arc::new(clock.clone()), move |call| match call {
        Call::Change(change) if !written.swap(true, Relaxed) => {
            sent.send(change.clone()).unwrap();
            Fate::Refused(ErrorKind::Unavailable)
        }
        _ => Fate::Answered,
    });

    let locks = faulty.await.locks(Arc::new(clock.clone()));
    let cells = locks.store().cells().unwrap();
    let key = LockName::new("election/boss").unwrap();
    tokio::select! {
        _ = locks.election("boss").unwrap().campaign("me").attempt() => panic!("the store has not answered yet"),
        () = settle() => {}
    }

    settle().await;
    cells.change(&on_its_way.try_recv().unwrap()).await.unwrap();
    assert!(cells.read(&key).await.unwrap().is_some());
    pass(&clock, Duration::from_secs(1)).await;
    assert!(cells.read(&key).await.unwrap().is_none());
}

/// A leader whose lock a failover has lost can count its term after the next one.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_leader_without_a_fence_publishes_again_when_a_value_of_a_higher_term_has_gone() {
    let server = RedisServer::start();
    let locks = Locks::open(&server.url()).await.unwrap().for_efficiency();
    let election = locks.election("boss").unwrap();
    let campaign = election.campaign("me").ttl(Duration::from_secs(600));
    let leadership = campaign.attempt().await.unwrap().acquired().unwrap();
    let cells = locks.store().cells().unwrap();
    let key = LockName::new("election/boss").unwrap();
    let own = cells.read(&key).await.unwrap().unwrap();
    let higher = String::from_utf8_lossy(&own.value).replace(r#""term":1"#, r#""term":2"#).into_bytes();
    cells.change(&Change::write(key.clone(), Expected::Version(own.version), higher).unwrap()).await.unwrap();
    leadership.proclaim("still me").await.unwrap_err();
    let version = cells.read(&key).await.unwrap().unwrap().version;
    cells.change(&Change::remove(key, version).unwrap()).await.unwrap();
    leadership.proclaim("still me").await.unwrap();
}

/// The failover has lost the lock and the count of terms.
#[tokio::test]
#[ignore = "needs Redis"]
async fn a_former_leader_leaves_the_value_of_a_successor_with_the_same_term() {
    let server = RedisServer::start();
    let election = Locks::open(&server.url()).await.unwrap().for_efficiency().election("boss").unwrap();
    let lead = async |host| {
        let campaign = election.campaign(host).label("host", host).ttl(Duration::from_secs(600));
        campaign.attempt().await.unwrap().acquired().unwrap()
    };
    let former = lead("former").await;
    server.cli(&["FLUSHALL"]);
    let successor = lead("successor").await;
    assert_eq!(former.term(), successor.term());
    former.proclaim("still me").await.unwrap_err();
    _ = former.resign().await.unwrap();
    assert_eq!(election.observe().next().await.unwrap().unwrap().word, "successor");
}

#[tokio::test]
async fn a_slow_removal_of_the_leader_value_delays_the_release_by_a_second_and_is_awaited() {
    let clock = ManualClock::new();
    let timer = clock.clone();
    let faulty = Faulty::new("election-resigning", Arc::new(clock.clone()), move |call| match call {
        Call::Change(change) if change.value.is_none() => {
            Fate::AnsweredAfter(timer.sleep_until(timer.now().after(Duration::from_secs(3))))
        }
        _ => Fate::Answered,
    });
    let locks = faulty.await.locks(Arc::new(clock.clone()));
    let leadership = locks.election("boss").unwrap().campaign("me").attempt().await.unwrap().acquired().unwrap();
    let resigning = tokio::spawn(leadership.resign());
    pass(&clock, Duration::from_secs(2)).await;
    assert!(locks.store().inspect(None).await.unwrap().is_empty() && !resigning.is_finished());
    pass(&clock, Duration::from_secs(2)).await;
    _ = resigning.await.unwrap().unwrap();
}

#[tokio::test]
async fn the_leader_value_outlasts_an_outage_that_the_lease_survives() {
    let clock = ManualClock::new();
    let unreachable = Arc::new(AtomicBool::new(false));
    let is_unreachable = unreachable.clone();
    let faulty = Faulty::new("election-outage", Arc::new(clock.clone()), move |call| match call {
        Call::Read | Call::Change(_) if is_unreachable.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    let locks = faulty.await.locks(Arc::new(clock.clone()));
    let campaign = locks.election("boss").unwrap().campaign("me").ttl(Duration::from_secs(24));
    let _leader = campaign.attempt().await.unwrap().acquired().unwrap();
    // The leader publishes again after 8 s, and gives that up 10 s later.
    for (is_unreachable, seconds) in [(false, 7), (true, 12), (false, 6)] {
        unreachable.store(is_unreachable, Relaxed);
        pass(&clock, Duration::from_secs(seconds)).await;
    }
    assert!(locks.store().cells().unwrap().read(&LockName::new("election/boss").unwrap()).await.unwrap().is_some());
}

#[tokio::test]
async fn after_an_error_an_observer_reports_the_leader_although_it_has_not_changed() {
    let clock = ManualClock::new();
    let unreachable = Arc::new(AtomicBool::new(false));
    let is_unreachable = unreachable.clone();
    let faulty = Faulty::new("election-follower", Arc::new(clock.clone()), move |call| match call {
        Call::Read | Call::Changed if is_unreachable.load(Relaxed) => Fate::Refused(ErrorKind::Unavailable),
        _ => Fate::Answered,
    });
    let _leader = open_on("election-follower", &clock).await.election("boss").unwrap().campaign("me").await.unwrap();
    let mut observer = faulty.await.locks(Arc::new(clock.clone())).election("boss").unwrap().observe();
    let mut next = async |is_unreachable| {
        unreachable.store(is_unreachable, Relaxed);
        tokio::select! {
            biased;
            next = observer.next() => Some(next.map_err(|error| error.kind())),
            () = pass(&clock, Duration::from_secs(11)) => None,
        }
    };

    let first = next(false).await;
    assert!(matches!(first, Some(Ok(Some(_)))), "{first:?}");
    assert_eq!(next(true).await, Some(Err(ErrorKind::Unavailable)));
    assert_eq!(next(true).await, Some(Err(ErrorKind::Unavailable)));
    assert_eq!(next(false).await, first);
    assert_eq!(next(false).await, None, "then it waits for a change again");
}
