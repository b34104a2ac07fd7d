//! The flags of `acquire`, and the attempt at the lock that they describe. The renewer makes that attempt, or with
//! `--no-keep`, the process that the script has started.

use fencepost::{Attempt, Efficiency, Locks, any::AnyLease};

use crate::{
    acquiring::{long_wait::LongWait, request, wait_timeout::WaitTimeout},
    arguments::{Global, LeaseFlags, Wanted},
    output::{
        display::MANUAL_RENEWAL,
        exit::{self, Ending},
    },
};

#[derive(Debug, clap::Args)]
pub(crate) struct Acquire {
    #[command(flatten)]
    pub(crate) lease_flags: LeaseFlags,
    /// Fail unless the store issues fencing tokens
    ///
    /// Use this if your script passes the fence to a resource that checks it. A store without fences then makes
    /// `acquire` exit with 78, instead of printing only the owner token.
    #[arg(long)]
    pub(crate) fenced: bool,
    /// Don't renew the lock in the background
    ///
    /// Use this where no background process can survive, for example between the jobs of a pipeline. The lock then
    /// expires after --ttl, unless you extend it with `fencepost renew`. This is not possible in a directory or with
    /// mode=session, where a lock needs a living process.
    #[arg(long, conflicts_with_all = ["for_pid", "detach", "max_hold"])]
    pub(crate) no_keep: bool,
    /// Hold the lock until this process exits
    ///
    /// In a shell script, pass `--for-pid $$`, so that the lock ends with the script at the latest. `acquire` needs this
    /// flag, --detach or --no-keep, because it cannot tell a script from a subshell that exits at once.
    #[arg(long, value_name = "PID", conflicts_with = "detach", value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) for_pid: Option<i32>,
    /// Keep the lock after the calling process has exited
    ///
    /// Use this when another process will release the lock, such as a later step of a CI job. Also set --max-hold,
    /// because otherwise a forgotten lock is renewed for as long as this host is running.
    #[arg(long)]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) wanted: Wanted,
}

impl Acquire {
    pub(crate) fn refusal(&self) -> Option<String> {
        let refusal = match self.for_pid {
            None if !self.detach && !self.no_keep => Some(
                "`acquire` needs to know how long to hold the lock; add `--for-pid $$` to hold it until your script \
                 ends, or `--detach` if another process will release it",
            ),
            // A shell can replace itself with the last command of `sh -c`.
            Some(pid) if u32::try_from(pid) == Ok(std::process::id()) => Some(
                "--for-pid names `fencepost` itself, so the lock would end at once; do the work in the same shell \
                 after `acquire`, or use --detach",
            ),
            _ => None,
        };
        self.wanted.refusal().or_else(|| self.lease_flags.refusal()).or(refusal.map(str::to_owned))
    }
}

pub(super) async fn attempt(
    global: &Global,
    args: &Acquire,
    locks: &Locks<Efficiency>,
    wait_timeout: WaitTimeout,
) -> Result<AnyLease, Ending> {
    let wanted = &args.wanted;
    let mut lease_flags = args.lease_flags.clone();
    if args.no_keep {
        let (key, value) = MANUAL_RENEWAL;
        lease_flags.labels.push((key.to_owned(), value.to_owned()));
    }

    let acquiring = request::acquire(global, locks, wanted, &lease_flags, wait_timeout);
    let ending = match LongWait::new(global, locks, &wanted.names).beside(acquiring).await {
        Ok(Attempt::Acquired(held)) => return Ok(held),
        Ok(Attempt::Busy(busy)) => Ending::busy(&wanted.names, wanted.mode(), &busy, exit::BUSY),
        Err(error) => error.into(),
    };
    // Remove the attempt's records from the store before this process ends.
    wait_timeout.bound_cleanup(locks.close()).await;
    Err(ending)
}
