//! Runs the work of a key: in the caller's task, or in a task that outlives the caller.

use std::panic::{AssertUnwindSafe, resume_unwind};

use fencepost_core::{
    claim::LossReason,
    error::{Error, ErrorKind, Operation},
    future::boxed,
    name::LockName,
    presence::Presence,
    purpose::Purpose,
};
use futures_util::FutureExt;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::oneshot;
use tracing::Instrument;

use super::{Begun, Kept, NotKept, Once, OnceGuard, Ran, json};

const USE_SPAWN: &str = "use `Once::spawn` in place of `run`, so that the work goes on without its caller";
const CLOSE_FIRST: &str = "await `Locks::close` before the runtime ends";

impl<P: Purpose> Once<P> {
    /// Like [`run`](Once::run), but runs the work in its own task, so that it finishes even if the caller is dropped.
    ///
    /// Use this in a web handler. The server drops a handler when its client hangs up, and with `run`, that client's
    /// retry would start the half-finished work again.
    ///
    /// Unlike `tokio::spawn`, this does nothing until you await it. The task runs on the runtime that opened the locks,
    /// inside the caller's tracing span, and [`Locks::close`](crate::Locks::close) waits for it at shutdown. A crash or
    /// a lost lease can still end the work halfway, so pass the key on to any provider that accepts one.
    ///
    /// # Errors
    /// The same as for [`run`](Once::run), plus [`ErrorKind::Closed`] if the client started closing before the work
    /// began.
    ///
    /// # Cancel safety
    /// This call is cancel safe. If you drop the future before the work has begun, it never begins. Otherwise the work
    /// continues and its result is stored, or the client logs a warning if it fails.
    pub async fn spawn<T, E>(
        mut self,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<Ran<T, E>, Error>
    where
        T: Serialize + DeserializeOwned + Send + 'static,
        E: Send + 'static,
    {
        self.in_transaction = true; // the work cannot borrow a transaction
        let guard = match self.claim().await? {
            Begun::Ours(guard) => guard,
            Begun::Repeated(kept) => return Ok(Ran::Repeated(kept)),
            Begun::Refused(refusal) => return Ok(Ran::Refused(refusal)),
        };
        let client = self.locks.client().clone();
        let lock = guard.lease.name().clone();
        let closed = |message| Error::new(ErrorKind::Closed, Operation::Run, message).on_lock(&lock);

        let Some(admission) = client.spawned.admit() else {
            guard.leave().await;
            let error = closed("this program is closing its connection to the store, so the work has not begun");
            return Err(error.not_applied().advise("repeat the call in another process"));
        };

        let (caller, outcome) = oneshot::channel();
        let task = boxed(async move {
            let lock = guard.lease.name().clone();
            let ended = AssertUnwindSafe(self.work_under(guard, boxed(work), CLOSE_FIRST)).catch_unwind().await;
            if let Err(Ok(unseen)) = caller.send(ended) {
                warn_of_unseen(&lock, &unseen);
            }
        });
        client.home.spawn(admission.run(task).in_current_span());

        let ended = outcome.await.map_err(|_| closed("the runtime has ended during the work").advise(CLOSE_FIRST))?;
        ended.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Runs `work` in the current task, unless it has already been done for this key.
    ///
    /// `work` is not polled unless this call has to do it, and it is dropped if the lease is lost. If the loss only
    /// shows after the work has finished, and another client has stored its result by then, you get [`Ran::Repeated`]
    /// with that result, so that all callers see the same one.
    ///
    /// **This returns `Ok` even if the work fails**, as [`Ran::Failed`], so match on the outcome or call
    /// [`Ran::into_result`]. If the work panics, the key is freed and the panic continues in the caller.
    ///
    /// # Errors
    ///
    /// | error | reason |
    /// |---|---|
    /// | [`ErrorKind::InvalidInput`] | the key or a duration is not valid, or the call is [in a transaction](Once::in_transaction) |
    /// | [`ErrorKind::Unsupported`] | the store has no cells |
    /// | [`ErrorKind::Lost`] | the lease was lost before the work ended; a part of it may be done |
    /// | [`ErrorKind::Corrupt`] | the kept result is not a `T` |
    ///
    /// Other errors are the same as for [`attempt`](crate::lock::LockRequest::attempt).
    ///
    /// # Cancel safety
    /// This call is not cancel safe. If you drop the future during the work, the client drops the work, frees the key
    /// and logs a warning, and **the next call does the work again**. Use [`spawn`](Once::spawn) to prevent that. If
    /// the work has already returned, the client stores its result in the background.
    pub async fn run<T, E>(self, work: impl Future<Output = Result<T, E>>) -> Result<Ran<T, E>, Error>
    where
        T: Serialize + DeserializeOwned,
    {
        let guard = match self.claim().await? {
            Begun::Ours(guard) => guard,
            Begun::Repeated(kept) => return Ok(Ran::Repeated(kept)),
            Begun::Refused(refusal) => return Ok(Ran::Refused(refusal)),
        };
        self.work_under(guard, work, USE_SPAWN).await
    }

    async fn work_under<T: Serialize + DeserializeOwned, E>(
        self,
        guard: Box<OnceGuard<P>>,
        work: impl Future<Output = Result<T, E>>,
        advice_if_dropped: &'static str,
    ) -> Result<Ran<T, E>, Error> {
        let unfinished = Presence::until(|| warn_of_drop(guard.lease.name(), advice_if_dropped));
        let ended = guard.lease.run(AssertUnwindSafe(work).catch_unwind()).await;
        unfinished.stay();

        match ended? {
            Ok(Ok(value)) => Ok(match guard.keep_json(json::encode_readable(&value)).await {
                Ok(()) => Ran::Now(value),
                Err(NotKept::AnotherWas) => Ran::Repeated(self.kept_by_another().await?),
                Err(why) => {
                    why.warn();
                    Ran::NotKept { value, why }
                }
            }),
            Ok(Err(error)) => {
                guard.leave().await;
                Ok(Ran::Failed(error))
            }
            Err(panic) => {
                // The panic can end the program before a release in the background.
                guard.leave().await;
                resume_unwind(panic)
            }
        }
    }

    /// Reads the result that another client has kept before this one could.
    async fn kept_by_another<T: DeserializeOwned>(self) -> Result<Kept<T>, Error> {
        let (lock, _) = self.lock_and_cell()?;
        tracing::warn!(lock = %lock.masked(), "{}", NotKept::AnotherWas);
        self.kept().await?.and_then(Result::ok).ok_or_else(|| {
            Error::new(ErrorKind::Lost(LossReason::TakenOver), Operation::Run, NotKept::AnotherWas.to_string())
                .on_lock(&lock)
                .advise("repeat the call for the answer that all callers get")
        })
    }
}

fn warn_of_drop(lock: &LockName, advice: &str) {
    tracing::warn!(lock = %lock.masked(), "the work of `once` was dropped after it had begun, so a retry does it again; {advice}");
}

/// Logs a bad outcome whose caller is gone.
fn warn_of_unseen<T, E>(lock: &LockName, outcome: &Result<Ran<T, E>, Error>) {
    match outcome {
        Ok(Ran::Now(_) | Ran::Repeated(_) | Ran::Refused(_) | Ran::NotKept { .. }) => {}
        Ok(Ran::Failed(_)) => {
            tracing::warn!(lock = %lock.masked(), "the work of `once` has failed after its caller left; a retry does it again");
        }
        Err(error) => {
            tracing::warn!(lock = %lock.masked(), %error, "the work of `once` has no result, and its caller has left")
        }
    }
}
