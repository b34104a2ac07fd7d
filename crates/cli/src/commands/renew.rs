//! `fencepost renew`: extends the lease of a script.

use std::sync::Arc;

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
        outer,
    },
    arguments::{Global, values::ttl},
    output::{display, exit::Ending},
    runtime,
};

#[derive(Debug, Args)]
pub(crate) struct Renew {
    #[command(flatten)]
    pub(crate) grant: GrantArguments,
    /// How long the lease lasts from now on
    ///
    /// Choose a time that covers the work until your next call. A value below the remaining time shortens the lease. It
    /// has no effect on stores whose locks end with their process.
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
        match locks.store().holder(&args.grant.name, &args.grant.owner).await? {
            Some(holder) => {
                refuse_unless_ours_to_renew(&locks, &args.grant, &holder)?;
                let lasts_longer = holder.expires_in > Some(wanted.get()) && !may_shorten(args);
                if lasts_longer || !locks.capabilities().any_client_renews() {
                    return Ok(held(&holder)); // the lease needs no renewal from this client
                }
            }
            None if !locks.capabilities().any_client_renews() => return Err(not_held(&locks, &args.grant).await),
            None => {} // the renewal returns the reason for the loss
        }

        let claim = Claim { holding: holding(&args.grant), ttl: wanted, claimant: Arc::new(Claimant::here()) };
        let answer = locks.store().renew(&[Arc::new(claim)]).await.pop();
        let ending = match answer {
            // A lease in etcd keeps its TTL.
            Some(Ok(Renewal::Renewed { ttl, .. })) if ttl < wanted.get() => Ending::done().saying(format!(
                "{} kept the TTL that the lock was taken with: the lease ends in {}",
                locks.capabilities().store,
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

/// Whether `renew` may shorten the lease: only with `--ttl`, and never inside a `fencepost run` that holds the lock.
/// A renewer or `fencepost run` would not notice the shorter lease, and would continue after its end (T1).
fn may_shorten(args: &Renew) -> bool {
    args.ttl.is_some() && !outer::locks().iter().any(|name| name == args.grant.name.as_str())
}
