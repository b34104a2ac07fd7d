//! Implement [`StoreLayer`], and pass your wrapper to `LocksBuilder::layer`.

// # Design
//
// **A layer states only what it does differently.** [`StoreLayer`] passes on every operation that the layer does not
// define. Rejected: passing on by default in `Store` itself, where a store that forgets an operation would compile; a
// macro, which is harder to read than a trait.

use std::{fmt, sync::Arc, time::Duration};

use crate::{
    capabilities::Capabilities,
    cells::Cells,
    claim::{Claim, Claimed, Contention, Forced, Grant, Holder, Holding, LockState, Patience, Release, Renewal},
    diagnosis::Finding,
    error::Error,
    fence::Fence,
    listing::{Page, PageRequest},
    name::LockName,
    owner::Owner,
    pruning::Pruning,
    store::{BoxFuture, Descriptor, Guard, LossReporter, Store, holder_among},
};

/// A wrapper around another store, which only defines the operations that it changes.
///
/// Everything else is forwarded to the inner store, including operations that later releases add. The methods have the
/// same names as those of [`Store`], and must keep the same promises.
pub trait StoreLayer: fmt::Debug + Send + Sync + 'static {
    /// Returns the store that this layer wraps.
    fn inner(&self) -> &dyn Store;

    /// See [`Store::capabilities`].
    fn capabilities(&self) -> &Capabilities {
        self.inner().capabilities()
    }

    /// See [`Store::claim`].
    ///
    /// Forward `claim` itself rather than a copy wherever you can. With a copy, the client does not learn that the
    /// store has repeated a request, and if that request arrives after the release, it blocks the lock for one TTL.
    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        self.inner().claim(claim, patience)
    }

    /// See [`Store::turn`].
    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        self.inner().turn(claim)
    }

    /// See [`Store::peek`].
    #[doc(hidden)]
    fn peek<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Contention>, Error>> {
        self.inner().peek(claim)
    }

    /// See [`Store::renew`].
    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        self.inner().renew(claims)
    }

    /// See [`Store::release`].
    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        self.inner().release(holding)
    }

    /// See [`Store::detach`].
    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        self.inner().detach(claim)
    }

    /// See [`Store::inspect`].
    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        self.inner().inspect(only)
    }

    /// See [`Store::find_holder`].
    ///
    /// The default calls this layer's own [`inspect`](Self::inspect), which may change names or results. If yours does
    /// not, forward this call to the inner store, which can answer it faster.
    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        Box::pin(async { Ok(holder_among(StoreLayer::inspect(self, Some(name)).await?, owner)) })
    }

    /// See [`Store::list`].
    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        self.inner().list(request)
    }

    /// See [`Store::prune`].
    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        self.inner().prune(pruning)
    }

    /// See [`Store::force`].
    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        self.inner().force(name, if_fence)
    }

    /// See [`Store::downgrade`].
    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        self.inner().downgrade(claim)
    }

    /// See [`Store::resize`].
    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        self.inner().resize(name, of)
    }

    /// See [`Store::raise_fences`].
    fn raise_fences<'a>(&'a self, above: Fence) -> BoxFuture<'a, Result<(), Error>> {
        self.inner().raise_fences(above)
    }

    /// See [`Store::raise_last_fence`].
    #[doc(hidden)]
    fn raise_last_fence<'a>(&'a self, name: &'a LockName, to: Fence) -> BoxFuture<'a, Result<(), Error>> {
        self.inner().raise_last_fence(name, to)
    }

    /// See [`Store::lead_of`].
    #[doc(hidden)]
    fn lead_of(&self, fence: Fence) -> Duration {
        self.inner().lead_of(fence)
    }

    /// See [`Store::cells`].
    fn cells(&self) -> Option<&dyn Cells> {
        self.inner().cells()
    }

    /// See [`Store::diagnose`].
    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        self.inner().diagnose()
    }

    /// See [`Store::known_risks`].
    fn known_risks(&self) -> &[Finding] {
        self.inner().known_risks()
    }

    /// See [`Store::expect_primary`].
    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.inner().expect_primary()
    }

    /// See [`Store::report_losses`].
    fn report_losses(&self, to: LossReporter) {
        self.inner().report_losses(to);
    }

    /// See [`Store::descriptor`].
    fn descriptor(&self, holding: &Holding) -> Option<std::io::Result<Descriptor>> {
        self.inner().descriptor(holding)
    }

    /// See [`Store::guard`].
    fn guard(&self, holding: &Holding) -> Option<Guard> {
        self.inner().guard(holding)
    }

    /// See [`Store::close`].
    fn close(&self) -> BoxFuture<'_, ()> {
        self.inner().close()
    }
}

impl<L: StoreLayer> Store for L {
    fn capabilities(&self) -> &Capabilities {
        StoreLayer::capabilities(self)
    }

    fn claim<'a>(&'a self, claim: &'a Claim, patience: Patience) -> BoxFuture<'a, Result<Claimed, Error>> {
        StoreLayer::claim(self, claim, patience)
    }

    fn turn<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Grant, Error>> {
        StoreLayer::turn(self, claim)
    }

    fn peek<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Contention>, Error>> {
        StoreLayer::peek(self, claim)
    }

    fn renew<'a>(&'a self, claims: &'a [Arc<Claim>]) -> BoxFuture<'a, Vec<Result<Renewal, Error>>> {
        StoreLayer::renew(self, claims)
    }

    fn release<'a>(&'a self, holding: &'a Holding) -> BoxFuture<'a, Result<Release, Error>> {
        StoreLayer::release(self, holding)
    }

    fn detach<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Option<Renewal>, Error>> {
        StoreLayer::detach(self, claim)
    }

    fn inspect<'a>(&'a self, only: Option<&'a LockName>) -> BoxFuture<'a, Result<Vec<LockState>, Error>> {
        StoreLayer::inspect(self, only)
    }

    fn find_holder<'a>(&'a self, name: &'a LockName, owner: &'a Owner) -> BoxFuture<'a, Result<Option<Holder>, Error>> {
        StoreLayer::find_holder(self, name, owner)
    }

    fn list<'a>(&'a self, request: &'a PageRequest) -> BoxFuture<'a, Result<Page, Error>> {
        StoreLayer::list(self, request)
    }

    fn prune<'a>(&'a self, pruning: &'a Pruning) -> BoxFuture<'a, Result<(), Error>> {
        StoreLayer::prune(self, pruning)
    }

    fn force<'a>(&'a self, name: &'a LockName, if_fence: Option<Fence>) -> BoxFuture<'a, Result<Forced, Error>> {
        StoreLayer::force(self, name, if_fence)
    }

    fn downgrade<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, Result<Renewal, Error>> {
        StoreLayer::downgrade(self, claim)
    }

    fn resize<'a>(&'a self, name: &'a LockName, of: u32) -> BoxFuture<'a, Result<Option<u32>, Error>> {
        StoreLayer::resize(self, name, of)
    }

    fn raise_fences<'a>(&'a self, above: Fence) -> BoxFuture<'a, Result<(), Error>> {
        StoreLayer::raise_fences(self, above)
    }

    fn raise_last_fence<'a>(&'a self, name: &'a LockName, to: Fence) -> BoxFuture<'a, Result<(), Error>> {
        StoreLayer::raise_last_fence(self, name, to)
    }

    fn lead_of(&self, fence: Fence) -> Duration {
        StoreLayer::lead_of(self, fence)
    }

    fn cells(&self) -> Option<&dyn Cells> {
        StoreLayer::cells(self)
    }

    fn diagnose(&self) -> BoxFuture<'_, Result<Vec<Finding>, Error>> {
        StoreLayer::diagnose(self)
    }

    fn known_risks(&self) -> &[Finding] {
        StoreLayer::known_risks(self)
    }

    fn expect_primary(&self) -> BoxFuture<'_, Result<(), Error>> {
        StoreLayer::expect_primary(self)
    }

    fn report_losses(&self, to: LossReporter) {
        StoreLayer::report_losses(self, to);
    }

    fn descriptor(&self, holding: &Holding) -> Option<std::io::Result<Descriptor>> {
        StoreLayer::descriptor(self, holding)
    }

    fn guard(&self, holding: &Holding) -> Option<Guard> {
        StoreLayer::guard(self, holding)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        StoreLayer::close(self)
    }
}
