//! The caller's labels beside those that primitives set.

use std::{assert_matches, convert::Infallible};

use fencepost::{
    Acquired, Locks,
    once::{Ran, Refusal},
};

use crate::open;

#[tokio::test]
async fn a_label_that_is_called_priority_is_none() {
    let leads = open("labels-election").await;
    let Acquired(first) = leads.election("a").unwrap().campaign("1").attempt().await.unwrap() else { panic!("busy") };
    let stated = open("labels-election").await;
    let labelled = open("labels-election").await;
    let stated = stated.election("a").unwrap();
    let labelled = labelled.election("a").unwrap();
    let mut stated = tokio::spawn(stated.campaign("stated").priority(5).attempt());
    waiting(&leads, 1).await;
    let mut labelled = tokio::spawn(labelled.campaign("labelled").label("priority", "9").attempt());
    waiting(&leads, 2).await;
    _ = first.resign().await.unwrap();
    tokio::select! {
        leads = &mut stated => assert_matches!(leads.unwrap().unwrap(), Acquired(_)),
        leads = &mut labelled => panic!("it went first by its label: {leads:?}"),
    }
    labelled.abort();
}

async fn waiting(locks: &Locks<fencepost::Correctness>, count: usize) {
    while locks.store().inspect(None).await.unwrap().iter().map(|state| state.waiters.len()).sum::<usize>() < count {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_label_that_is_called_payload_is_not_compared() {
    let locks = open("labels-once").await;
    let once = || locks.once("a").fingerprint("the same");
    let ran = once().label("payload", "mine").run(async {
        let meanwhile = once().run(async { Ok::<_, Infallible>(2) }).await.unwrap();
        assert!(matches!(meanwhile, Ran::Refused(Refusal::InProgress(_))), "{meanwhile:?}");
        Ok::<_, Infallible>(1)
    });
    assert_matches!(ran.await.unwrap(), Ran::Now(1));
}

#[tokio::test]
async fn o5_no_label_of_the_caller_names_a_process_or_a_session() {
    let locks = open("labels-reserved").await.without_takeover();
    let request = locks.lock("a").label("fencepost.process", "ended").label("fencepost.session", "ended");
    let _held = request.label("job", "x").attempt().await.unwrap();
    let listed = locks.store().inspect(None).await.unwrap().remove(0).holders.remove(0);
    assert_eq!(listed.claimant.labels, [("job".to_owned(), "x".to_owned())]);
}
