//! The constants and steps that several scenarios share.

pub(super) use std::time::Duration;

pub(super) use fencepost_history::{Event, Holding, What};
pub(super) use fencepost_servers::{Condition, Side};

pub(super) use crate::{
    agent::{Client::*, Outcome},
    client_process::{ClientProcess, PendingOrder},
    deployment::ServerFault,
    expected::{NotPlayed, expect, not_played},
    scenario::{Reached, Script, Setup, reached},
    stage::Stage,
    stop::Stop,
    time::{THINKS, TTL, now, pause},
    topology::Topology::*,
    verdict::Verdict,
};

/// Acquires the lock and reads. Returns the grant.
pub(super) async fn takes_and_reads(client: &mut ClientProcess, ttl: Duration) -> Result<String, Stop> {
    let grant = client.acquire(ttl).await?;
    client.read(&grant).await?.done().await?;
    Ok(grant)
}

/// Acquires and releases the lock. The first requests of a client can prepare something at the server, such as a
/// script; a later fault then hits the request that the scenario is about.
pub(super) async fn takes_and_releases(client: &mut ClientProcess, ttl: Duration) -> Result<(), Stop> {
    let grant = client.acquire(ttl).await?;
    client.release(&grant).await?.done().await
}

/// Acquires the lock, reads and writes. Returns the grant, which is still held.
pub(super) async fn takes_and_works(client: &mut ClientProcess) -> Result<String, Stop> {
    let grant = client.acquire(TTL).await?;
    works(client, &grant).await?;
    Ok(grant)
}

/// Reads and writes, even if the resource rejects that. The pauses show in the drawing.
pub(super) async fn works(client: &mut ClientProcess, grant: &str) -> Result<(), Stop> {
    client.read(grant).await?.accepted().await?;
    pause(THINKS).await;
    client.write(grant).await?.accepted().await?;
    pause(THINKS).await;
    Ok(())
}

/// Tries to acquire the lock for `patience`, and works if it succeeds.
pub(super) async fn tries_and_works(client: &mut ClientProcess, patience: Duration) -> Result<(), Stop> {
    let (grant, tries) = client.begin_to_acquire(TTL, Some(patience)).await?;
    if tries.succeeded().await? { works(client, &grant).await } else { Ok(()) }
}

/// Writes and releases the lock, even if the resource rejects the write.
pub(super) async fn finishes(client: &mut ClientProcess, grant: &str) -> Result<Reached, Stop> {
    client.write(grant).await?.outcome().await?;
    // Whether a first release took effect may be unknown; a repeat is safe (O3).
    if client.release(grant).await?.outcome().await?.0 == Outcome::Failed {
        client.release(grant).await?.outcome().await?;
    }
    Ok(Reached::Yes)
}

/// Acquires the lock, reads, checks its lease, and is paused during `fault`. Returns the grant.
pub(super) async fn sleeps_through(
    stage: &Stage,
    fault: ServerFault,
    client: &mut ClientProcess,
    ttl: Duration,
) -> Result<String, Stop> {
    let grant = takes_and_reads(client, ttl).await?;
    client.check(&grant).await?.done().await?;
    client.pause()?;
    stage.inflict(fault).await?;
    Ok(grant)
}

/// Wakes a client, which sends the write that it was about to send.
///
/// It doesn't check its lease again. A client whose connection has broken renews at once, so the check would race with
/// that renewal, and the resource would sometimes get no write to reject.
pub(super) async fn wakes_and_writes(client: &mut ClientProcess, grant: &str) -> Result<Reached, Stop> {
    let late = client.write(grant).await?;
    client.wake()?;
    late.outcome().await?;
    Ok(Reached::Yes)
}

/// Wakes a client, which checks its lease and writes if the check succeeds.
pub(super) async fn wakes_and_checks(client: &mut ClientProcess, grant: &str) -> Result<Reached, Stop> {
    let check = client.check(grant).await?;
    client.wake()?;
    writes_if(check, client, grant).await
}

/// Checks the lease, and writes if the check succeeds.
pub(super) async fn checks_and_writes(client: &mut ClientProcess, grant: &str) -> Result<Reached, Stop> {
    let check = client.check(grant).await?;
    writes_if(check, client, grant).await
}

/// Writes if `check` succeeds.
pub(super) async fn writes_if(check: PendingOrder, client: &mut ClientProcess, grant: &str) -> Result<Reached, Stop> {
    if check.succeeded().await? {
        client.write(grant).await?.outcome().await?;
    }
    Ok(Reached::Yes)
}

/// Waits for the pending grant `waits`, reads, and releases the lock.
pub(super) async fn gets_it_in_the_end(
    client: &mut ClientProcess,
    grant: &str,
    waits: PendingOrder,
) -> Result<Reached, Stop> {
    waits.done().await?;
    client.read(grant).await?.done().await?;
    client.release(grant).await?.outcome().await?;
    Ok(Reached::Yes)
}

/// A holds the lock. B tries to acquire it for a TTL, and acquires it after A has released it. If B gets it earlier,
/// the history shows that.
pub(super) async fn releases_in_the_end(
    a: &mut ClientProcess,
    old: &str,
    b: &mut ClientProcess,
) -> Result<Reached, Stop> {
    let (mut new, mut tries) = b.begin_to_acquire(TTL, Some(TTL)).await?;
    let mut outcome = tries.outcome().await?.0;
    // The first server may not have answered. By now the client knows another one.
    if outcome == Outcome::Failed {
        (new, tries) = b.begin_to_acquire(TTL, Some(TTL)).await?;
        outcome = tries.outcome().await?.0;
    }

    let taken = outcome == Outcome::Yes;
    if taken {
        b.read(&new).await?.done().await?;
    }
    finishes(a, old).await?;
    if !taken {
        b.acquire(TTL).await?;
    }
    Ok(Reached::Yes)
}

/// A holds the lock during `fault`. Then as [`releases_in_the_end`].
pub(super) async fn holds_through(stage: &Stage, fault: ServerFault, ttl: Duration) -> Result<Reached, Stop> {
    let mut a = stage.client("a").await?;
    let mut b = stage.client("b").await?;
    let old = takes_and_reads(&mut a, ttl).await?;
    stage.inflict(fault).await?;
    releases_in_the_end(&mut a, &old, &mut b).await
}

/// Whether an event reports the loss of this grant to its holder.
pub(super) fn is_loss(event: &Event, of: &str) -> bool {
    matches!(&event.what, What::Lost { grant, .. } if grant == of)
}
