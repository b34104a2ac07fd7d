//! The single statements that grant a lock.

use fencepost_core::{
    claim::{Claim, Grant, Mode, Want},
    clock::{Sent, wall_unix_ms},
    error::{Error, Operation},
    exchange::Delivery,
    fence::{
        Fence,
        clock::{Tag, from_parts, tick_at},
    },
    record::Record,
};

use crate::{
    client::Client,
    failure::{self, Failure},
    liveness_lock::{LivenessLock, is_of_another_session},
    prepared::Statement,
    receipt::{Window, column},
    statements, templates,
};

/// The statement that can grant a lock by itself.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Take,
    Confirm,
}

pub(super) fn is_exclusive(claim: &Claim) -> bool {
    claim.holding.wants()[0].mode == Mode::Exclusive
}

/// Confirms by one statement the offer that a record shows. A replacement of the row could conflict until it has ended.
pub(super) async fn confirm_offer(client: &Client, claim: &Claim, record: &Record) -> Result<Option<Grant>, Error> {
    let offer = record.holders.iter().find(|hold| hold.owner == *claim.owner() && !hold.slots.is_empty());
    let Some((slots, fence)) = offer.and_then(|offer| Some((offer.slots.clone(), offer.fence?))) else {
        return grant_in_one_statement(client, claim, Step::Confirm).await;
    };
    if is_of_another_session(record, claim) {
        return Ok(None);
    }
    let counted_from = Sent::now(&*client.clock);
    let confirm = statements::confirm_permits(&client.namespace, claim, fence);
    if client.change(confirm, Delivery::Repeatable, claim.holding.trail()).await.map_err(of(claim))?.is_none() {
        return Ok(None);
    }
    client.waiters.remove(claim.owner(), claim.name());
    Ok(Some(Grant { slots: slots.into(), ..Grant::new(counted_from, Some(claim.ttl.get()), Some(fence)) }))
}

/// Takes or confirms a lock by one statement, if its condition is met.
pub(super) async fn grant_in_one_statement(client: &Client, claim: &Claim, step: Step) -> Result<Option<Grant>, Error> {
    let [Want { mode, .. }] = claim.holding.wants() else { return Ok(None) };
    let ticks = Window::around(tick_at(wall_unix_ms(&*client.clock).saturating_mul(1000)));
    let statement: Statement = match (step, mode) {
        (Step::Take, Mode::Exclusive) if !client.waiters.is_awaited(claim.name()) => {
            let claimant = client.details.of(&claim.claimant, statements::hex_json);
            templates::take(&client.namespace, claim, &claimant, ticks).into()
        }
        (Step::Confirm, Mode::Exclusive) => templates::confirm(&client.namespace, claim, ticks).into(),
        // The offer may name an earlier session, and a late statement must not write one.
        (Step::Confirm, _) if LivenessLock::of(&claim.claimant).is_some() => return Ok(None),
        // Many readers get their offers at once, and each must confirm within a second.
        (Step::Confirm, Mode::Shared) => statements::renew_among_others(&client.namespace, claim).into(),
        _ => return Ok(None),
    };

    let counted_from = Sent::now(&*client.clock);
    let answer = client.change(statement, Delivery::Repeatable, claim.holding.trail()).await;
    let Some(answer) = answer.map_err(of(claim))? else { return Ok(None) };
    let fence = match ticks.number(&answer) {
        Some(tick) => from_parts(tick, Tag::of(claim.owner()).get()),
        None => {
            let read = client.connection.call(statements::read_fence(&client.namespace, claim)).await;
            let Some(row) = read.map_err(Failure::outcome_unknown).map_err(of(claim))?.rows.pop() else {
                return Ok(None);
            };
            Fence::new(column(&row, 0).map_err(of(claim))?) // in older rows, a reader before the first writer has none
        }
    };

    if fence.is_none() && *mode == Mode::Exclusive {
        return Err(of(claim)(failure::unexpected_answer()));
    }
    if let Step::Confirm = step {
        client.waiters.remove(claim.owner(), claim.name());
        client.waiters.set_wanted(claim.owner());
    }
    Ok(Some(Grant::new(counted_from, Some(claim.ttl.get()), fence)))
}

pub(super) fn of(claim: &Claim) -> impl Fn(Failure) -> Error {
    |failure| failure.error(Operation::Claim, Some(claim.name()))
}
