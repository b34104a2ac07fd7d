//! `run` and `.await` for each kind of request, and how each kind is acquired and released.

use fencepost_core::{
    claim::{Attempt, Release},
    error::Error,
    future::boxed,
    name::LockName,
    purpose::{Decided, Purpose},
    store::BoxFuture,
};
use futures_util::FutureExt;

use super::{Guard, Take, run};
use crate::{
    election::{Campaign, Leadership},
    fence::{FencedByRequest, OrderedLease},
    lease::{Lease, LeaseWatcher},
    lock::{Entry, EntryRequest, Hold, LockRequest, Several, SeveralRequest},
};

impl<P: Purpose, H: Hold> LockRequest<P, H> {
    /// Takes the lock, runs `work` while holding it, and then releases it. This is the usual way to use a lock.
    ///
    /// If the lease is lost along the way, `work` is dropped at its next `await`. The call waits for the release even
    /// after an error or a panic, so the lock is free even if your program exits right afterwards.
    ///
    /// If the work uses a database transaction, begin and commit it inside `work`. Otherwise the next holder could read
    /// the data before your changes are committed.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// let locks = fencepost::Locks::open("memory:run").await?.fenced()?;
    /// let request = locks.lock("orders/1001").wait(Duration::from_secs(5));
    /// request.run(async |lease| {
    ///     println!("fence {}", lease.fence());
    ///     Ok(())
    /// })
    /// .await
    /// # }
    /// ```
    ///
    /// The error type of `work` must implement `From<fencepost::Error>`, as `Box<dyn Error>`, `anyhow::Error` and
    /// `io::Error` do. If the compiler cannot infer it, name it: `async |lease| -> io::Result<()> { … }`.
    ///
    /// # Errors
    /// The error tells you how far the work got:
    ///
    /// - After [`Busy`](crate::ErrorKind::Busy), or any error of [`attempt`](LockRequest::attempt), it never started.
    /// - After [`Lost`](crate::ErrorKind::Lost), it was dropped halfway, unless [`applied`](Error::applied) is `Yes`.
    ///   In that case it finished, but the lease had ended before it did.
    /// - If `work` itself fails, you get its error unchanged.
    ///
    /// A failed release is not an error, because the work is done by then. The client logs a warning and retries the
    /// release in the background.
    ///
    /// # Cancel safety
    /// If you drop the future, the work is dropped, and the client releases the lock in the background.
    pub async fn run<T, E: From<Error>>(self, work: impl AsyncFnOnce(&Lease<P, H>) -> Result<T, E>) -> Result<T, E> {
        run(self, work).await
    }
}

/// The method `run` for another kind of request.
macro_rules! run_method {
    ($summary:literal, $guard:ty) => {
        #[doc = $summary]
        /// # Errors
        /// The same as for [`LockRequest::run`], which has the details, and [`attempt`](Self::attempt).
        ///
        /// # Cancel safety
        /// The same as for [`LockRequest::run`].
        pub async fn run<T, E: From<Error>>(self, work: impl AsyncFnOnce(&$guard) -> Result<T, E>) -> Result<T, E> {
            run(self, work).await
        }
    };
}

impl<P: Purpose> SeveralRequest<P> {
    run_method!("Takes all the locks, runs `work`, and releases them. Losing one drops `work`.", Several<P>);
}

impl<P: Decided> EntryRequest<P> {
    run_method!("Enters the lock, runs `work`, and leaves. If the lease is lost, `work` is dropped.", Entry<P>);
}

impl<P: Purpose> Campaign<P> {
    run_method!(
        "Waits until this process leads, runs `work`, and then resigns. If the leadership is lost, `work` is dropped.",
        Leadership<P>
    );
}

impl FencedByRequest {
    run_method!("Takes the lock and a fence, runs `work`, and releases it. A loss drops `work`.", OrderedLease);
}

/// Lets a caller await a request.
macro_rules! into_future {
    ($request:ty => $guard:ty $(, $parameter:ident: $bound:ident)*) => {
        /// Waits for the lock and returns its guard, so after `.await?` you hold the lock.
        ///
        /// # Errors
        /// Fails with [`Busy`](crate::ErrorKind::Busy) if the wait timeout expires. Other errors are the same as for
        /// [`attempt`](Self::attempt).
        ///
        /// # Cancel safety
        /// This call is cancel safe in the same way as [`attempt`](Self::attempt).
        impl<$($parameter: $bound),*> IntoFuture for $request {
            type Output = Result<$guard, Error>;
            type IntoFuture = BoxFuture<'static, Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                self.take()
            }
        }
    };
}

into_future!(LockRequest<P, H> => Lease<P, H>, P: Purpose, H: Hold);
into_future!(SeveralRequest<P> => Several<P>, P: Purpose);
into_future!(EntryRequest<P> => Entry<P>, P: Decided);
into_future!(Campaign<P> => Leadership<P>, P: Purpose);
into_future!(FencedByRequest => OrderedLease);

/// A store does not repeat the lock's name in its answer, so this adds it to the error.
fn taken<G: 'static>(
    name: Option<LockName>,
    acquire: impl Future<Output = Result<Attempt<G>, Error>> + Send + 'static,
) -> BoxFuture<'static, Result<G, Error>> {
    // An async block would have room for `acquire` twice, and each lock would copy that.
    boxed(acquire.map(move |attempt| attempt?.into_result().map_err(|busy| busy.about(name.as_ref()))))
}

impl<P: Purpose, H: Hold> Take for LockRequest<P, H> {
    type Guard = Lease<P, H>;

    fn take(self) -> BoxFuture<'static, Result<Self::Guard, Error>> {
        taken(self.name().cloned(), self.attempt())
    }
}

impl<P: Purpose, H: Hold> Guard for Lease<P, H> {
    fn watchers(&self) -> Vec<LeaseWatcher> {
        vec![self.watcher()]
    }

    fn end(mut self) -> BoxFuture<'static, Result<Vec<Release>, Error>> {
        boxed(async move { Ok(vec![self.release().await?]) })
    }
}

impl<P: Purpose> Take for SeveralRequest<P> {
    type Guard = Several<P>;

    fn take(self) -> BoxFuture<'static, Result<Self::Guard, Error>> {
        taken(self.only_name().cloned(), self.acquire_or_release())
    }
}

impl<P: Purpose> Guard for Several<P> {
    fn watchers(&self) -> Vec<LeaseWatcher> {
        self.leases().iter().map(Lease::watcher).collect()
    }

    fn end(mut self) -> BoxFuture<'static, Result<Vec<Release>, Error>> {
        boxed(async move { self.release_leases().await })
    }
}

impl<P: Decided> Take for EntryRequest<P> {
    type Guard = Entry<P>;

    fn take(self) -> BoxFuture<'static, Result<Self::Guard, Error>> {
        taken(self.name().cloned(), self.attempt())
    }
}

impl<P: Purpose> Guard for Entry<P> {
    fn watchers(&self) -> Vec<LeaseWatcher> {
        vec![self.lease().watcher()]
    }

    fn end(self) -> BoxFuture<'static, Result<Vec<Release>, Error>> {
        boxed(async move { Ok(vec![self.leave().await?]) })
    }
}

impl<P: Purpose> Take for Campaign<P> {
    type Guard = Leadership<P>;

    fn take(self) -> BoxFuture<'static, Result<Self::Guard, Error>> {
        taken(Some(self.name().clone()), self.attempt())
    }

    fn election(&self) -> Option<LockName> {
        Some(self.name().clone())
    }
}

impl<P: Purpose> Guard for Leadership<P> {
    fn watchers(&self) -> Vec<LeaseWatcher> {
        vec![self.lease().watcher()]
    }

    fn end(self) -> BoxFuture<'static, Result<Vec<Release>, Error>> {
        boxed(async move { Ok(vec![self.resign().await?]) })
    }
}

impl Take for FencedByRequest {
    type Guard = OrderedLease;

    fn take(self) -> BoxFuture<'static, Result<Self::Guard, Error>> {
        taken(self.name().cloned(), self.attempt())
    }
}

impl Guard for OrderedLease {
    fn watchers(&self) -> Vec<LeaseWatcher> {
        vec![self.watcher()]
    }

    fn end(mut self) -> BoxFuture<'static, Result<Vec<Release>, Error>> {
        boxed(async move { Ok(vec![self.release().await?]) })
    }
}
