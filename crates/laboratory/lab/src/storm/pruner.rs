//! Prunes the store throughout a storm, as an administrator might. All guarantees must still hold.

use std::{convert::Infallible, time::Duration};

use fencepost::{Locks, store::Pruning};
use tokio::time::sleep;

use super::faults::Site;
use crate::time::now;

const PAUSE: Duration = Duration::from_millis(100);

impl Site<'_> {
    pub(super) async fn keep_pruning(&self) -> Infallible {
        let urls: Vec<_> = self.stores.iter().map(|store| store.url()).collect();
        let locks = loop {
            match Locks::builder(&self.storm.setup.url(0, &urls))
                .namespace(fencepost::Namespace::default())
                .open()
                .await
            {
                Ok(locks) => break locks,
                Err(_) => sleep(PAUSE).await,
            }
        };

        loop {
            let began = now();
            // Pruning fails during an outage, and on a store that does not support it.
            let _ = locks.store().prune(&Pruning::new(Duration::ZERO)).await;
            // A round reads all names, and must leave the server to the clients.
            sleep((Duration::from_nanos(now() - began) * 50).clamp(PAUSE, PAUSE * 50)).await;
        }
    }
}
