//! A bucket whose server honours conditions, and the fenced objects in it.
//!
//! # Design
//!
//! **The fence is in the body.** Rejected: metadata. The ETag of S3 ignores it, so a late write would still meet its
//! condition after a new holder has advanced the fence.
//!
//! **A bucket opens by URL.** Rejected: the caller's own `ObjectStore`, which repeats conditional writes by default.
//! A write that took effect could then be reported as refused.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use fencepost_core::{
    clock::{BootClock, Clock},
    error::{Error, ErrorKind, Operation},
    fence::Fence,
    owner::Owner,
    store::BoxFuture,
    url::StoreUrl,
};
use fencepost_patterns::fenced::{Object, Objects, Put, Tag};

use crate::{
    config::Config,
    connection::Connection,
    keys, probe,
    transport::{MAX_OBJECT, too_large},
};

const MAGIC: &str = "fencepost-object ";

/// An S3 bucket or Azure container whose objects can reject writes from a holder that has lost its lock.
///
/// Pass it to a [`FencedObject`](fencepost_patterns::fenced::FencedObject), and take the lock in any store that has
/// fences. Clones are cheap, because they share their connections.
///
/// An object can have up to 64 MiB. Its first fenced write puts the line `fencepost-object 1 FENCE NONCE` before the
/// content, so other readers must either skip that line or use [`Objects::get`], which removes it.
///
/// # Examples
///
/// ```no_run
/// # async fn example(fence: fencepost_core::fence::Fence) -> Result<(), Box<dyn std::error::Error>> {
/// # mod fencepost { pub use fencepost_patterns as patterns; pub mod stores { pub use fencepost_s3 as s3; } }
/// use fencepost::{patterns::fenced::FencedObject, stores::s3::Bucket};
///
/// let bucket = Bucket::open("s3://my-bucket/data?region=eu-west-1").await?;
/// let prices = FencedObject::new(bucket, "prices.csv");
///
/// // Advancing to `lease.fence()` shuts out older holders, so do it before you read.
/// let mut content = prices.advance(fence).await?.unwrap_or_default();
/// content.extend_from_slice(b"4711,17\n");
/// prices.replace(fence, &content).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Bucket {
    pub(crate) connection: Arc<Connection>,
    is_checked: Arc<AtomicBool>,
}

impl Bucket {
    /// Opens `s3://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`, with the same URL options as for locks.
    ///
    /// Some servers silently ignore conditional writes, so this tests them on the object `PREFIX/.fencepost-probe`.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::Misconfigured`] if the bucket is missing or the server fails that test. It also fails if
    /// the URL is invalid, or if the bucket cannot be reached or read.
    ///
    /// # Cancel safety
    /// This call is cancel safe, because it writes only the test object.
    pub async fn open(url: &str) -> Result<Self, Error> {
        Self::open_url(StoreUrl::parse(url)?).await
    }

    #[doc(hidden)] // for `fencepost bench`
    #[inline(never)]
    pub fn open_url(url: StoreUrl) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async { Self::connect(Config::from_url(url)?, BootClock::shared()).await })
    }

    pub(crate) async fn connect(config: Config, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        let connection = Connection::open(config, clock).await?;
        let is_checked = match probe::check_writes(&connection, connection.get(probe::PATH).await?).await {
            Ok(()) => true,
            // A client that may only read can still list locks.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => false,
            Err(error) => return Err(error),
        };
        Ok(Self { connection, is_checked: Arc::new(is_checked.into()) })
    }

    #[doc(hidden)] // for `fencepost bench`
    pub async fn delete(&self, path: &str, etag: &str) -> Result<bool, Error> {
        self.connection.delete(path, etag).await
    }

    #[doc(hidden)] // the same
    pub async fn write(&self, path: &str, etag: Option<&str>, body: Vec<u8>) -> Result<Option<String>, Error> {
        if body.len() > MAX_OBJECT {
            return Err(too_large());
        }
        if !self.is_checked.load(Relaxed) {
            let found = self.connection.get(probe::PATH).await?;
            Box::pin(probe::check_writes(&self.connection, found)).await.map_err(Error::not_applied)?;
            self.is_checked.store(true, Relaxed);
        }
        self.connection.put(path, etag, body).await
    }
}

impl Objects for Bucket {
    type Error = Error;

    fn get<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<Option<Object>, Error>> {
        Box::pin(async move {
            let Some(stored) = self.connection.get(key).await? else { return Ok(None) };
            let (fence, body) = split_fence(&stored.body).ok_or_else(|| {
                let message = format!("the first line of the object {key:?} is damaged, or from a newer Fencepost");
                Error::new(ErrorKind::Corrupt, Operation::Update, message).not_applied()
            })?;
            Ok(Some(Object { body: body.to_vec(), fence, tag: Tag(stored.etag) }))
        })
    }

    fn put<'a>(
        &'a self,
        key: &'a str,
        body: &'a [u8],
        fence: Fence,
        expected: Option<&'a Tag>,
    ) -> BoxFuture<'a, Result<Put, Error>> {
        Box::pin(async move {
            // Without the nonce, the same content would bring an old ETag back.
            let line = format!("{MAGIC}1 {fence} {}\n", Owner::random()?);
            let written = self.write(key, expected.map(|tag| &*tag.0), [line.as_bytes(), body].concat()).await;
            let etag = written.map_err(|error| error.during(Operation::Update))?;
            Ok(etag.map_or(Put::Conflict, |etag| Put::Done(Tag(etag))))
        })
    }
}

fn split_fence(body: &[u8]) -> Option<(Option<Fence>, &[u8])> {
    let Some(rest) = body.strip_prefix(MAGIC.as_bytes()) else { return Some((None, body)) };
    let (line, content) = keys::split_first_line(rest)?;
    let (fence, _nonce) = line.strip_prefix("1 ")?.split_once(' ')?;
    Some((Some(Fence::new(fence.parse().ok()?)?), content))
}
