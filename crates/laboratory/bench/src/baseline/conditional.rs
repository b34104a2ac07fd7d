//! The baseline of every store on conditional writes: it reads and changes a value twice, as a lock and its release do.

use fencepost::{Error, Namespace};

use crate::baseline::{Baseline, Measured};

/// A value of the size that a held lock has.
const HELD: &[u8] = &[b'x'; 300];
const FREE: &[u8] = &[b'x'; 30];

/// The server's own requests, on the same kind of connection as the store's. A key is a namespace and a name.
pub(super) trait Bare: Clone + 'static {
    type Version;

    /// Reads a value, and returns its version.
    async fn get(&self, key: [&str; 2]) -> Result<Option<Self::Version>, Error>;

    /// Replaces the value that has this version. Without a new value, it deletes the key.
    async fn set(&self, key: [&str; 2], version: Option<Self::Version>, value: Option<&[u8]>) -> Result<(), Error>;
}

pub(super) fn baseline(namespace: &Namespace, bare: impl Bare) -> Baseline {
    // Outside the locks' namespace, so that no listing shows the value as a lock.
    let namespace = format!("{namespace}-floor");
    let message = {
        let bare = bare.clone();
        let namespace = namespace.clone();
        Measured::new("one read, same kind of connection", async move |name, until, samples| {
            samples.fill(until, async || bare.get([&namespace, name]).await.map(drop)).await
        })
    };

    let changes = Measured::new("two reads and two conditional writes", async move |name, until, samples| {
        let key = [&*namespace, name];
        let change = async |value| bare.set(key, bare.get(key).await?, value).await;
        let changes = async || {
            change(Some(HELD)).await?;
            change(Some(FREE)).await
        };
        samples.fill(until, changes).await?;
        change(None).await
    });

    let uncounted = "no requests counted: the server does not tell of them";
    let cycles = vec![changes.time_at_most(1.15).throughput_at_least(super::THROUGHPUT)];
    Baseline { uncounted, ..Baseline::new(cycles, message, async || Ok(None)) }
}
