//! Distributed locks, scheduled jobs, semaphores and leader election, on a server that you already run.
//!
//! Fencepost makes sure that only one of your processes does a piece of work at a time. It keeps its locks in a *store*
//! that you choose by URL: PostgreSQL, MySQL, MariaDB, Redis, Valkey, Redlock, etcd, ZooKeeper, Kubernetes, S3, Azure
//! Blob Storage, Deno KV or a local directory. It can also number each grant of a lock, so that your database [rejects
//! the late write](#leases-and-fences) of a process that has lost the lock without noticing.
//!
//! This program does its work under a lock. It keeps that lock in memory, so that you can run it as it is. To lock
//! between processes, open a URL such as `file:/var/lib/app/locks`, `redis://10.0.0.5` or `postgres://10.0.0.6/shop`.
//!
//! ```
//! use fencepost::Locks;
//! use std::time::Duration;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let locks = Locks::open("memory:jobs").await?.for_efficiency();
//!
//!     let request = locks.lock("nightly-report").wait(Duration::from_secs(5));
//!     request.run(async |_lease| {
//!         println!("this process writes the report");
//!         Ok(())
//!     })
//!     .await
//! }
//! ```
//!
//! [`run`](lock::LockRequest::run) waits for the lock, keeps renewing it while your work runs, and releases it however
//! the work returns. If the lock is lost along the way, it drops the work. If the lock is still busy after five
//! seconds, you get an [`Error`] of the kind [`Busy`](ErrorKind::Busy). When you would rather hold the lease yourself,
//! await the request instead: `let lease = locks.lock(name).await?`.
//!
//! When you add the crate, enable either the `ring` or the `aws-lc-rs` feature, which selects the cryptography for TLS.
//!
//! These pages describe the API. [The manual] helps you [choose a store] and set it up, and shows how each store
//! behaves under faults. Its page [In a web service] has axum handlers, an HTTP status for each error, and a clean
//! shutdown.
//!
//! # Leases and fences
//!
//! A distributed lock is a *lease*: it expires after its time to live (TTL), so that a dead process cannot keep it
//! forever. The client renews your [`Lease`] in the background until you release or drop it. But if your process is
//! paused or cannot reach the store, the lease can expire while you are still working, and another process gets the
//! lock.
//!
//! No lock can prevent that, but a *fence*, also known as a fencing token, makes it harmless. A fence is a number that
//! rises with each grant of the lock. You send it along with every write, and the *resource*, such as your table or
//! file, rejects the write if it has already seen a newer fence.
//!
//! Not every store can issue fences, and not every lock needs them. So after [`Locks::open`], you say what your locks
//! are for:
//!
//! | two holders at once would | call | what you get |
//! |---|---|---|
//! | repeat work | [`Locks::for_efficiency`] | leases without a fence, on every store |
//! | damage data | [`Locks::fenced`] | a [`Fence`] with each lease; an error on stores that issue none |
//!
//! # Find your task
//!
//! Each of these modules has an example to start from.
//!
//! | task | call | module |
//! |---|---|---|
//! | Take one lock, several, or a read-write lock | [`Locks::lock`], [`Locks::several`], [`Locks::read_write`] | [`lock`] |
//! | Lock inside your own PostgreSQL transaction | `sqlx::transaction_lock` | `sqlx` |
//! | [Protect data by fences](#protect-data-by-fences) | [`Locks::fenced`] | [`fence`] |
//! | [Elect a leader](#elect-a-leader) | [`Locks::election`] | [`election`] |
//! | Do something once | [`Locks::once`], [`Locks::once_per`] | [`once`] |
//! | Run a job on a schedule | [`Locks::on_schedule`] | [`scheduler`] |
//! | See whether a job ran, and who broke a lock | [`Locks::jobs`], [`Locks::breaks`] | [`jobs`], [`breaks`] |
//! | Let at most N run | [`Locks::semaphore`] | [`semaphore`] |
//! | Share work among members | [`Locks::members`] | [`members`] |
//! | [Test your code without a server](#test-your-code-without-a-server) | `Locks::open("memory:NAME")` | [`memory`] |
//! | Share a small value | [`Locks::cell`] | [`cell`] |
//! | Wait for each other | [`Locks::latch`], [`Locks::barrier`] | [`barrier`] |
//! | Do without a lock | | [`patterns`] |
//! | See who holds and who waits | [`Store::inspect`](store::Store::inspect) | [`watch`] |
//! | Report metrics and traces | [`LocksBuilder::observed`] | [`observe`] |
//! | Open a store by its name | `Locks::open("prod")` | [`config`] |
//! | Lock without async | [`blocking::Locks::open`] | [`blocking`] |
//! | Use what only one store has | | [`stores`] |
//!
//! # Protect data by fences
//!
//! To protect data, take the lock, advance the resource's fence, read, and then write. Advancing comes first because it
//! shuts out any older holder, which could otherwise still write between your read and your own write.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use fencepost::{Locks, patterns::fenced::FencedFile};
//!
//! let locks = Locks::open("postgres://10.0.0.6/shop").await?.fenced()?;
//! locks.lock("orders/1001").run(async |lease| {
//!     let order = FencedFile::at("/mnt/shop/orders/1001");
//!     let fence = lease.fence();
//!     // File I/O blocks its thread, which in an async task would delay the renewal of leases.
//!     tokio::task::spawn_blocking(move || {
//!         // Advancing shuts out older holders, and then reads the file.
//!         let mut history = order.advance(fence)?.unwrap_or_default();
//!         history.extend(b"shipped\n");
//!         order.replace(fence, &history) // fails if a newer holder has come
//!     })
//!     .await??;
//!     Ok(())
//! })
//! .await
//! # }
//! ```
//!
//! If this process is paused for longer than its lease and another one takes over, the file rejects the late write
//! because its fence is older. The `sqlx` module does the same for SQL tables, and [`fence`] lists the other kinds of
//! resource.
//!
//! # Elect a leader
//!
//! Every instance of your service campaigns in the same election, and the work runs only in the one that wins. The
//! value that you campaign with, here an address, tells the others where to find the leader.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! # use fencepost::Locks;
//! let election = Locks::open("memory:leaders").await?.fenced()?.election("scheduler")?;
//! election.campaign("10.0.0.5:8080").run(async |leadership| {
//!     println!("leading in term {}", leadership.term()); // dropped if the leadership is lost
//!     Ok(())
//! })
//! .await
//! # }
//! ```
//!
//! # Test your code without a server
//!
//! The memory store behaves like any other, but lives inside your process. Give it a manual clock, and a test can let a
//! lease expire without waiting for it:
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencepost::Error> {
//! # use fencepost::Locks;
//! use fencepost::clock::ManualClock;
//! use std::{sync::Arc, time::Duration};
//!
//! let clock = ManualClock::new();
//! let builder = Locks::builder("memory:test").clock(Arc::new(clock.clone()));
//! let locks = builder.open().await?.fenced()?;
//! let request = locks.lock("orders/1001").ttl(Duration::from_secs(30)).manual_renewal();
//! let lease = request.await?;
//! clock.advance(Duration::from_secs(31));
//! assert!(lease.check().is_err(), "the lease has ended, and the test did not wait");
//! # Ok(())
//! # }
//! ```
//!
//! # The compiler checks the purpose
//!
//! You cannot end up with a weaker lock by accident. Until you [say what your locks are for](#leases-and-fences), a
//! call to `lock` does not compile:
//!
//! ```compile_fail,E0277
//! # async fn example() -> Result<(), fencepost::Error> {
//! let locks = fencepost::Locks::open("file:/var/lib/app/locks").await?;
//! locks.lock("orders/1001"); // call `.fenced()?` or `.for_efficiency()` first
//! # Ok(())
//! # }
//! ```
//!
//! Likewise, a lease that you took only for efficiency has no `fence` method:
//!
//! ```compile_fail,E0599
//! # async fn example() -> Result<(), fencepost::Error> {
//! let locks = fencepost::Locks::open("redis://127.0.0.1").await?.for_efficiency();
//! let lease = locks.lock("orders/1001").await?;
//! lease.fence(); // no method named `fence` found
//! # Ok(())
//! # }
//! ```
//!
//! # Features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `ring`, `aws-lc-rs` | no | that provider of rustls. Without one, a store that may use TLS fails to open |
//! | `file` | yes | the directory store, `file:` |
//! | `redis` | yes | Redis and Valkey, with Sentinel, Cluster and Redlock, and the [patterns] that work on your own Redis keys |
//! | `postgres` | yes | PostgreSQL, and the [patterns] that work on your own tables |
//! | `etcd`, `zookeeper` | yes | the stores of these names |
//! | `mysql` | no | MySQL and MariaDB |
//! | `kubernetes` | no | Kubernetes; add `k8s-earliest` unless your program chooses a version for `k8s-openapi` 0.28 |
//! | `denokv` | no | Deno KV |
//! | `s3` | no | S3 and Azure Blob Storage, and fenced objects there |
//! | `sqlx-postgres`, `sqlx-mysql` | no | the module `sqlx`: locks inside your own transaction, and fenced transactions |
//! | `http` | no | a tower layer that rejects requests with an older fence |
//!
//! The memory store is always available.
//!
//! # For authors of stores and tools
//!
//! If you only take locks, you can skip this section. To implement a store, start with the [`store`] module, which has
//! the trait along with capabilities, layers, URL schemes and diagnoses. [`registry`] lists the stores in this build.
//!
//! Throughout these pages, a label such as (C1) or (T2) refers to one of [the rules] that every store must follow, and
//! a path such as `docs/operations/move-to-another-store.md` refers to a page of [the manual].
//!
#![doc = concat!("[the manual]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/SUMMARY.md")]
#![doc = concat!("[choose a store]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/first-steps/choosing-a-store.md")]
#![doc = concat!("[in a web service]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/languages/rust-web-service.md")]
#![doc = concat!("[the rules]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/ARCHITECTURE.md#the-rules")]
#![cfg_attr(docsrs, feature(doc_cfg))]

// Rustdoc lists methods in the order of their modules, so these come before the modules that add to their types.
mod lease;
mod locks;

#[doc(hidden)]
pub mod any;
pub mod barrier;
pub mod blocking;
pub mod breaks;
mod calendar;
pub mod cell;
mod client;
pub mod config;
pub mod election;
pub mod fence;
mod grant_id;
pub mod jobs;
pub mod lock;
pub mod members;
mod moving;
pub mod observe;
pub mod once;
mod os;
mod outage;
mod page_examples;
mod pages;
pub mod registry;
mod request;
mod risks;
pub mod scheduler;
mod scope;
pub mod semaphore;
mod skipping_clock;
#[cfg(any(feature = "sqlx-mysql", feature = "sqlx-postgres"))]
pub mod sqlx;
pub mod store;
pub mod stores;
pub mod watch;

pub use fencepost_core::{
    claim::Attempt::{self, Acquired, Busy},
    error::{Error, ErrorKind},
    fence::Fence,
    limits::{Ttl, Wait},
    name::{LockName, Namespace},
    purpose::{Correctness, Efficiency, Undecided},
    secret::Secret,
};

// The documentation shows these below `store`.
#[doc(hidden)]
pub use fencepost_core::{capabilities, url};

#[doc(hidden)]
pub use crate::skipping_clock::SkippingClock;
pub use crate::{
    lease::{Lease, LeaseWatcher},
    locks::{Locks, LocksBuilder},
};

/// Ways to do without a lock, such as atomic updates and rate limits, and resources that check fences.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use fencepost::patterns::rate::{Decision, Rate, file::Rates};
/// use std::time::Duration;
///
/// // 90 a minute plus a burst of 10: this host sends at most 100 mails in any minute.
/// let mails = Rate::new(90, Duration::from_secs(60), 10)?;
/// match Rates::open("/var/lib/app/rates")?.ask("mails", mails, 1)? {
///     Decision::Through { .. } => println!("send it"),
///     Decision::Denied { retry_in } => println!("wait for {retry_in:?}"),
/// }
/// # Ok(())
/// # }
/// ```
#[doc(inline)]
pub use fencepost_patterns as patterns;

/// What a store reports about a lock: who holds it, who waits, why a lease was lost, and how a release went.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// use fencepost::{LockName, Locks, claim::{LossReason, Release}};
///
/// let locks = Locks::open("memory:claim").await?.for_efficiency();
/// let mut lease = locks.lock("backup").await?;
/// // An administrator breaks the lock.
/// locks.store().force(&LockName::new("backup")?, None).await?;
/// assert_eq!(lease.lost().await, LossReason::Deleted);
/// assert_eq!(lease.release().await?, Release::AlreadyExpired);
/// # Ok(())
/// # }
/// ```
pub use fencepost_core::claim;

pub use fencepost_core::clock;

/// The details of an [`Error`]: what went wrong, whether the operation took effect, and whether a retry can help.
///
/// ```
/// use fencepost::{ErrorKind, LockName, error::{Applied, Retry}};
///
/// let error = LockName::new("").unwrap_err();
/// assert_eq!(error.kind(), ErrorKind::InvalidInput);
/// assert_eq!(error.applied(), Applied::No);
/// assert_eq!(error.retry(), Retry::AfterChange);
/// ```
pub use fencepost_core::error;

pub use fencepost_core::fork;

/// A store that lives inside your process, so that your tests need no server.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), fencepost::Error> {
/// use fencepost::{Busy, Locks, clock::BootClock, memory::MemorySpace};
/// use std::{sync::Arc, time::Duration};
///
/// // Two clients of one space behave like two processes on one server.
/// let space = MemorySpace::new();
/// let one = Locks::with_store(Arc::new(space.client()), BootClock::shared())?;
/// let two = Locks::with_store(Arc::new(space.client()), BootClock::shared())?;
/// let lease = one.lock("report").await?;
/// assert!(matches!(two.lock("report").wait(Duration::ZERO).attempt().await?, Busy(_)));
/// # drop(lease);
/// # Ok(())
/// # }
/// ```
pub use fencepost_core::memory;

/// The marker types that record whether locks are for efficiency or for correctness.
///
/// You need this module to write a function that accepts both kinds:
///
/// ```
/// use fencepost::{Error, Locks, purpose::Decided};
///
/// /// Works with and without fences.
/// async fn report<P: Decided>(locks: &Locks<P>) -> Result<(), Error> {
///     locks.lock("report").run(async |lease| {
///         println!("{:?}", lease.issued_fence());
///         Ok(())
///     })
///     .await
/// }
/// ```
pub use fencepost_core::purpose;
