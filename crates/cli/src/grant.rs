//! What a script does with a grant that it has: `renew`, `check` and `release`.

use std::{cell::Cell, sync::Arc};

use fencepost::{
    Locks, Ttl,
    claim::{Claim, Claimant, Holder, Holding, Release, Renewal, SERVICE_TTL},
    clock::{BootClock, Clock},
    error::{Applied, Error, ErrorKind, Operation},
    lock::RELEASE_TIMEOUT,
};

use crate::{
    arguments::{Global, GrantArguments, Renew},
    display,
    exit::{self, Ending},
    guardian, take,
};

/// Extends a grant by its TTL from now.
pub(crate) fn renew(global: &Global, verb: &Renew) -> Ending {
    crate::answer(global, async {
        let locks = take::browse(global).await?;
        let wanted = verb.ttl.unwrap_or(Ttl::DEFAULT);
        if locks.store().grants_end_with_process() || !locks.store().any_client_renews() {
            return renew_for_a_process(&locks, &verb.grant).await;
        }
        if !may_shorten(verb) && lasts_longer(&locks, &verb.grant, wanted).await? {
            // It lasts anyway: all there is to know is whether it is still held.
            return Ok(held(&holder(&locks, &verb.grant).await?));
        }
        let claim = Claim { holding: holding(&verb.grant), ttl: wanted, claimant: Arc::new(Claimant::here()) };
        let answer = locks.store().renew(&[Arc::new(claim)]).await.pop();
        let ending = match answer {
            // A lease in etcd keeps its TTL.
            Some(Ok(Renewal::Renewed { ttl, .. })) if ttl < wanted.get() => Ending::done().saying(format!(
                "{} kept the TTL that the lock was taken with: the lease ends in {}",
                locks.capabilities().store,
                display::span(ttl)
            )),
            Some(Ok(Renewal::Renewed { .. })) => Ending::done(),
            Some(Ok(Renewal::Lost(reason))) => lost(&verb.grant, &reason.to_string()),
            Some(Err(error)) => error.into(),
            None => Ending::internal("the store gave no answer"),
        };
        locks.close().await;
        Ok(ending)
    })
}

/// The grant belongs to the process that took it. That is no failure if it lasts as long as that process does.
async fn renew_for_a_process(locks: &Locks, grant: &GrantArguments) -> Result<Ending, Ending> {
    let holder = holder(locks, grant).await?;
    let advice = if holder.claimant.label(SERVICE_TTL).is_some() {
        "renew it through the `fencepost serve` that granted it"
    } else if locks.store().grants_end_with_process() {
        return Ok(held(&holder));
    } else {
        "acquire the lock with `fencepost run`, or with `fencepost acquire` without --no-keep, which renew their session"
    };
    let said = "the lock is held, but on this store only the process that acquired it can renew it";
    let error = Error::new(ErrorKind::Unsupported, Operation::Renew, said).not_applied();
    Err(error.on_lock(&grant.name).in_store(locks.capabilities().store).advise(advice).into())
}

/// A keeper or `fencepost run` would not know of a shorter lease, and go on after its end (T1).
fn may_shorten(verb: &Renew) -> bool {
    verb.ttl.is_some() && !guardian::outer_locks().iter().any(|name| name == verb.grant.name.as_str())
}

async fn lasts_longer(locks: &Locks, grant: &GrantArguments, than: Ttl) -> Result<bool, Ending> {
    let holder = locks.store().holder(&grant.name, &grant.owner).await?;
    Ok(holder.is_some_and(|holder| holder.expires_in > Some(than.get())))
}

/// Tells whether a grant is still held.
pub(crate) fn check(global: &Global, grant: &GrantArguments) -> Ending {
    crate::answer(global, async {
        let locks = take::browse(global).await?;
        Ok(held(&holder(&locks, grant).await?))
    })
}

async fn holder(locks: &Locks, grant: &GrantArguments) -> Result<Holder, Ending> {
    let holder = locks.store().holder(&grant.name, &grant.owner).await?;
    holder.ok_or_else(|| lost(grant, "the lock is free, or another client holds it"))
}

fn held(holder: &Holder) -> Ending {
    Ending { fence: holder.fence.map(|fence| fence.get()), ..Ending::done() }
}

/// Gives a grant back. A store that is away is asked again, as by a lease of the library.
pub(crate) fn release(global: &Global, grant: &GrantArguments) -> Ending {
    crate::answer(global, async {
        let until = BootClock.now().after(RELEASE_TIMEOUT);
        let locks = take::browse_until(global, until).await?;
        let (holding, unclear) = (holding(grant), Cell::new(false));
        let release = async || {
            let answer = locks.store().release(&holding).await;
            answer.inspect_err(|error| unclear.set(unclear.get() || error.applied() != Applied::No))
        };
        let ending = match take::insist(until, release).await {
            Ok(Release::Released) => Ending::done(),
            Ok(_) if unclear.get() => Ending::done().saying(
                "the store did not answer the first try, which released the lock unless the lease had already ended",
            ),
            Ok(Release::AlreadyExpired) => lost(grant, "it had already expired, or was already released"),
            Ok(Release::HeldByOther) => lost(grant, "another client holds the lock now; nothing was changed"),
            Err(error) => error.into(),
        };
        locks.close().await;
        Ok(ending)
    })
}

fn holding(grant: &GrantArguments) -> Holding {
    Holding::exclusive(grant.name.clone(), grant.owner)
}

fn lost(grant: &GrantArguments, why: &str) -> Ending {
    Ending::coded("lost", exit::LOST).saying(format!("lock {:?}: the lease is lost: {why}", grant.name))
}
