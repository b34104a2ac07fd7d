//! Each way in which a lock changes hands, while its slot moves.
//!
//! A master lets a script begin on a moving slot if all its keys exist, so each case has a holder and a waiter.

use std::{assert_matches, sync::Arc, time::Duration};

use fencepost_core::{
    claim::{Claim, Forced, Mode, Release},
    clock::{BootClock, sleep},
    store::Store,
};
use fencepost_servers::ClusterSet;

use super::{TTL, another, open};
use crate::{SOON, claim_as, granted, is_renewed, ms, queue, release, renewed, within};

const WRITER: Mode = Mode::Exclusive;
const READER: Mode = Mode::Shared;
const PERMIT: Mode = Mode::Permits { count: 1, of: 1 };

/// How long a move lasts. A script that the master refuses has been repeated several times by then.
const MOVE: Duration = Duration::from_millis(300);

/// What gives the waiter its turn.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Release,
    Break,
    Downgrade,
    Resize,
    Expiry,
    /// The waiter leaves the queue and joins it again, before the holder releases.
    Leaving,
}

const CASES: [(Mode, Mode, Cause); 13] = [
    (WRITER, WRITER, Cause::Release),
    (WRITER, READER, Cause::Release),
    (READER, WRITER, Cause::Release),
    (PERMIT, PERMIT, Cause::Release),
    (WRITER, WRITER, Cause::Break),
    (WRITER, READER, Cause::Break),
    (READER, WRITER, Cause::Break),
    (WRITER, READER, Cause::Downgrade),
    (PERMIT, PERMIT, Cause::Resize),
    (WRITER, READER, Cause::Expiry),
    (READER, WRITER, Cause::Expiry),
    (PERMIT, PERMIT, Cause::Expiry),
    (WRITER, WRITER, Cause::Leaving),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_lock_changes_hands_while_its_keys_are_at_the_old_master() {
    hand_over_in_every_way("", Keys::AtOldMaster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_lock_changes_hands_while_its_keys_are_at_the_new_master() {
    hand_over_in_every_way("", Keys::AtNewMaster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_lock_with_fences_changes_hands_while_its_slot_moves() {
    hand_over_in_every_way("&fence=clock", Keys::AtOldMaster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_waiter_behind_a_writer_keeps_its_place_during_a_move() {
    let set = ClusterSet::start();
    let store = open(&set.url()).await.unwrap();
    granted(&store, &claim_as("x", TTL, WRITER)).await;
    let _turn = queue(&store, &claim_as("x", TTL, WRITER)).await;
    let slot = set.slot_of("x");
    set.begin_moving(slot, another(&set, slot));

    let master = set.master_of(slot);
    let waiters = || master.cli(&["HGETALL", "fencepost:{x}:waiters"]);
    let before = waiters();
    crate::eventually(SOON, "a heartbeat is stored", || waiters() != before).await;
    assert_eq!(master.cli(&["ZCARD", "fencepost:{x}:queue"]), "1");
}

/// Where a lock's keys are while it changes hands.
#[derive(Clone, Copy, PartialEq)]
enum Keys {
    AtOldMaster,
    AtNewMaster,
}

async fn hand_over_in_every_way(options: &str, keys: Keys) {
    let set = ClusterSet::start();
    let url = format!("{}?timeout=20s{options}", set.url());
    let [first, second] = [open(&url).await.unwrap(), open(&url).await.unwrap()];

    for (number, (held_as, wanted_as, cause)) in CASES.into_iter().enumerate() {
        let case = format!("{held_as:?} to {wanted_as:?} by {cause:?}");
        println!("{case}");
        let lock = format!("lock-{number}");
        let slot = set.slot_of(&lock);
        let to = another(&set, slot);
        let holder = claim_as(&lock, if matches!(cause, Cause::Expiry) { ms(1500) } else { TTL }, held_as);
        let waiter = claim_as(&lock, TTL, wanted_as);
        granted(&first, &holder).await;
        let mut turn = queue(&second, &waiter).await;

        set.begin_moving(slot, to);
        if keys == Keys::AtNewMaster {
            set.move_keys(slot, to);
        }
        let finish_move = async {
            sleep(&BootClock, if matches!(cause, Cause::Expiry) { holder.ttl.get() + MOVE } else { MOVE }).await;
            set.move_keys(slot, to);
            set.finish_moving(slot, to);
        };
        if matches!(cause, Cause::Leaving) {
            turn.abort();
            assert_eq!(tokio::join!(release(&second, &waiter), finish_move).0, Release::Released);
            turn = queue(&second, &waiter).await;
            make_room(&first, &holder, cause).await;
        } else {
            tokio::join!(make_room(&first, &holder, cause), finish_move);
        }

        within(SOON * 2, &case, turn).await.unwrap().unwrap();
        assert!(is_renewed(&renewed(&second, &waiter).await), "{case}");
        let holders = if matches!(cause, Cause::Downgrade | Cause::Resize) { 2 } else { 1 };
        let state = first.inspect(Some(holder.name())).await.unwrap().remove(0);
        assert_eq!((state.holders.len(), state.waiters.len()), (holders, 0), "{case}");
    }
}

async fn make_room(store: &Arc<dyn Store>, holder: &Claim, cause: Cause) {
    match cause {
        Cause::Release | Cause::Leaving => assert_eq!(release(store, holder).await, Release::Released),
        Cause::Break => assert_matches!(store.force(holder.name(), None).await.unwrap(), Forced::Broken(_)),
        Cause::Downgrade => assert!(is_renewed(&Ok(store.downgrade(holder).await.unwrap()))),
        Cause::Resize => assert_eq!(store.resize(holder.name(), 2).await.unwrap(), Some(1)),
        Cause::Expiry => {}
    }
}
