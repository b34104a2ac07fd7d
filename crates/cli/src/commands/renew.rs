//! `fencepost renew`: extends the lease of a script.

use std::{sync::Arc, time::Duration};

use clap::Args;
use fencepost::{
    Locks, Ttl,
    claim::{Claim, Claimant, Holder, Renewal, SERVICE_TTL_LABEL},
    error::{Error, ErrorKind, Operation},
};

use crate::{
    acquiring::{
        connection,
        detached::{GrantArguments, held, holding, lost, not_held},
    },
    arguments::{Global, values::ttl},
    output::{
        display::{self, MANUAL_RENEWAL},
        exit::Ending,
    },
    runtime,
};

#[derive(Debug, Args)]
pub(crate) struct Renew {
    #[command(flatten)]
    pub(crate) grant: GrantArguments,
    /// How long the lease lasts from now on
    ///
    /// Choose a time that covers the work until your next call. A value below the remaining time shortens the lease,
    /// but only if it was taken with --no-keep. It has no effect on stores whose locks end with their process.
    ///
    /// [default: at least 30s]
    #[arg(long, value_name = "SPAN", value_parser = ttl)]
    pub(crate) ttl: Option<Ttl>,
}

/// Extends a grant by its TTL from now.
pub(crate) fn renew(global: &Global, args: &Renew) -> Ending {
    runtime::run(global, async {
        let locks = connection::browse(global).await?;
        let wanted = args.ttl.unwrap_or(Ttl::DEFAULT);
        let holder = locks.store().holder(&args.grant.name, &args.grant.owner).await?;
        match &holder {
            Some(holder) => {
                refuse_unless_ours_to_renew(&locks, &args.grant, holder)?;
                // Another program that renews the lease would not notice a shorter one, and would work after its end (T1).
                let may_shorten = args.ttl.is_some() && is_renewed_manually(holder);
                if let Some(left) = holder.expires_in.filter(|left| *left > wanted.get() && !may_shorten) {
                    return Ok(not_shortened(args, holder, left));
                }
                if !locks.capabilities().any_client_renews() {
                    return Ok(held(holder)); // the lease needs no renewal from this client
                }
            }
            None if !locks.capabilities().any_client_renews() => return Err(not_held(&locks, &args.grant).await),
            None => {} // the renewal returns the reason for the loss
        }

        let claim = Claim { holding: holding(&args.grant), ttl: wanted, claimant: Arc::new(Claimant::here()) };
        let answer = locks.store().renew(&[Arc::new(claim)]).await.pop();
        // Stores may round a TTL up to whole seconds.
        let is_longer = |ttl: Duration| args.ttl.is_some() && ttl > wanted.get() + Duration::from_secs(1);
        let may_be_undone = args.ttl.is_some() && holder.is_some_and(|holder| !is_renewed_manually(&holder));
        let ending = match answer {
            // A lease in etcd keeps its TTL.
            Some(Ok(Renewal::Renewed { ttl, .. })) if ttl < wanted.get() || is_longer(ttl) => Ending::done().saying(format!(
                "{} kept the TTL that the lock was taken with: the lease ends in {}",
                locks.capabilities().store,
                display::span(ttl)
            )),
            Some(Ok(Renewal::Renewed { ttl, .. })) if may_be_undone => Ending::done().saying(format!(
                "the lease ends in {}, but it was not taken with --no-keep, so a program that renews it can reset it to \
                 its own TTL",
                display::span(ttl)
            )),
            Some(Ok(Renewal::Renewed { .. })) => Ending::done(),
            Some(Ok(Renewal::Lost(reason))) => lost(&locks, &args.grant, &reason.to_string()).await,
            Some(Err(error)) => error.into(),
            None => Ending::internal("the store gave no answer"),
        };
        locks.close().await;
        Ok(ending)
    })
}

/// Fails for a lease that this client cannot extend, unless the lease lasts as long as its process does.
fn refuse_unless_ours_to_renew(locks: &Locks, grant: &GrantArguments, holder: &Holder) -> Result<(), Error> {
    let store = locks.store();
    let expires = holder.expires_in.is_some();
    let advice = if holder.claimant.label(SERVICE_TTL_LABEL).is_some() && !store.can_renew(holder) {
        "renew it through the `fencepost serve` that granted it"
    } else if store.capabilities().any_client_renews() || store.capabilities().grants_end_with_process() && !expires {
        return Ok(());
    } else if locks.capabilities().expires {
        "`fencepost run`, and `fencepost acquire` without --no-keep, renew their lease themselves, so use `fencepost \
         check` to see whether it is still held"
    } else {
        "remove `mode=session` from the URL"
    };
    let error = Error::new(
        ErrorKind::Unsupported,
        Operation::Renew,
        "the lock is held, but this client cannot renew its lease",
    );
    Err(error.not_applied().on_lock(&grant.name).in_store(locks.capabilities().store).advise(advice))
}

/// Whether the lease is from `acquire --no-keep`, so that no other program renews it.
fn is_renewed_manually(holder: &Holder) -> bool {
    let (key, value) = MANUAL_RENEWAL;
    holder.claimant.label(key) == Some(value)
}

/// The ending for a lease that keeps its remaining time. Without `--ttl`, any longer time is what the user asked for.
fn not_shortened(args: &Renew, holder: &Holder, left: Duration) -> Ending {
    if args.ttl.is_none() {
        return held(holder);
    }
    held(holder).saying(format!(
        "the lease still ends in {}, because --ttl shortens only a lease that was taken with --no-keep",
        display::span(left)
    ))
}
