use std::assert_matches;

use fencepost::{Acquired, Busy, ErrorKind, LockName, Wait, claim::LossReason, clock::BootClock};

use crate::{
    faults::{Call, Fate, Faulty, settle},
    held, open,
};

// Curator lets the second entry in and counts two.
#[tokio::test]
async fn o4_an_entry_after_the_loss_is_an_error() {
    let locks = open("reentrant-lost").await;
    let owner = locks.reentrant();
    let Acquired(first) = owner.lock("a").wait(Wait::Once).attempt().await.unwrap() else { panic!("free") };
    locks.store().force(&LockName::new("a").unwrap(), None).await.unwrap();
    assert_eq!(first.lease().lost().await, LossReason::Deleted);
    let error = owner.lock("a").wait(Wait::Once).attempt().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost(LossReason::Deleted));
    drop(first);
    assert_matches!(owner.lock("a").wait(Wait::Once).attempt().await.unwrap(), Acquired(_), "usable once it was left");
}

#[tokio::test]
async fn o4_two_entries_at_once_make_one_claim() {
    let store = Faulty::new("reentrant-race", BootClock::shared(), |call| match call {
        Call::Claim(_) => Fate::AnsweredAfter(Box::pin(settle())),
        _ => Fate::Answered,
    });
    let owner = store.await.locks(BootClock::shared()).reentrant();
    for (name, wait) in [("a", Wait::Forever), ("b", Wait::Once)] {
        let (a, b) = tokio::join!(owner.lock(name).wait(wait).attempt(), owner.lock(name).wait(wait).attempt());
        let (Acquired(a), Acquired(b)) = (a.unwrap(), b.unwrap()) else { panic!("both are the same owner") };
        assert_eq!(a.lease().fence(), b.lease().fence());
    }
}

#[tokio::test]
async fn c2_an_entry_behind_another_hears_of_an_outage() {
    for can_list in [false, true] {
        let store = Faulty::new("reentrant-away", BootClock::shared(), move |call| match call {
            Call::Inspect if can_list => Fate::Answered,
            _ => Fate::Refused(ErrorKind::Unavailable),
        });
        let owner = store.await.locks(BootClock::shared()).reentrant();
        tokio::select! {
            biased;
            first = owner.lock("a").attempt() => panic!("it goes on trying: {first:?}"),
            second = owner.lock("a").wait(Wait::Once).attempt() => assert_eq!(second.unwrap_err().kind(), ErrorKind::Unavailable),
        }
    }
}

#[tokio::test]
async fn an_entry_behind_another_learns_who_holds_the_lock() {
    let locks = open("reentrant-behind").await;
    let owner = locks.reentrant();
    let other = held(locks.lock("a").attempt().await.unwrap());
    let second = tokio::select! {
        biased;
        first = owner.lock("a").attempt() => panic!("it waits: {first:?}"),
        second = owner.lock("a").wait(Wait::Once).attempt() => second.unwrap(),
    };
    let Busy(busy) = second else { panic!("another owner has it") };
    assert_eq!(busy.holder.unwrap().fence, Some(other.fence()));
}

#[tokio::test]
async fn o4_an_owner_enters_again_while_another_of_its_entries_has_yet_to_wake() {
    let locks = open("reentrant-beside").await;
    let owner = locks.reentrant();
    let other = held(locks.lock("a").attempt().await.unwrap());
    let twice = async {
        let _first = owner.lock("a").attempt().await.unwrap();
        owner.lock("a").wait(Wait::Once).attempt().await.unwrap()
    };
    let (again, ..) = tokio::join!(biased; twice, owner.lock("a").attempt(), async { drop(other) });
    assert!(matches!(again, Acquired(_)), "{again:?}");
}
