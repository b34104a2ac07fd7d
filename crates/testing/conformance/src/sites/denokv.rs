use fencepost_core::{
    name::{LockName, Namespace},
    store::BoxFuture,
    url::StoreUrl,
};
use fencepost_denokv::internal::Database;
use fencepost_servers::{DenoKvServer, Shared, set_up};
use serde_json::Value;

use super::DescribedSite;
use crate::site::{DoesNotApply, Tampering, Verdict};

/// A fresh namespace in a database of Deno KV.
pub async fn denokv() -> DescribedSite<DenoKvServer> {
    static SHARED: Shared<DenoKvServer> = Shared::new();
    DescribedSite::new(&set_up::DENO_KV, &SHARED, tamper).await
}

fn tamper<'a>(server: &'a DenoKvServer, namespace: &'a Namespace, how: Tampering<'a>) -> BoxFuture<'a, Verdict> {
    type Change = fn(Option<Vec<u8>>) -> Option<Vec<u8>>;
    Box::pin(async move {
        let (name, change): (&LockName, Change) = match how {
            Tampering::Delete(name) => (name, |_| None),
            Tampering::PlantForeign(name) => (name, |_| Some(b"foreign".to_vec())),
            Tampering::CorruptFence(name) => (name, |lock| Some(with_maximum(lock, "/fence"))),
            Tampering::MakePermanent(name) => (name, |lock| Some(with_maximum(lock, "/holders/0/expires"))),
            _ => return Err(DoesNotApply("a value of another type is foreign too")),
        };

        let url = StoreUrl::parse(&server.url()).expect("a URL");
        let database = Database::open_url(url).await.expect("the server runs");
        let key = [namespace.as_str(), "locks", name.as_str()];
        loop {
            let (value, version) = database.get(&key).await.expect("an answer").unzip();
            if database.set(&key, version, change(value).as_deref()).await.expect("an answer").is_some() {
                return Ok(());
            }
        }
    })
}

/// The value of a lock with the highest number in one field.
pub(super) fn with_maximum(lock: Option<Vec<u8>>, field: &str) -> Vec<u8> {
    let mut lock: Value = serde_json::from_slice(&lock.expect("the lock was used")).expect("JSON");
    *lock.pointer_mut(field).expect("the field") = i64::MAX.into();
    lock.to_string().into_bytes()
}
