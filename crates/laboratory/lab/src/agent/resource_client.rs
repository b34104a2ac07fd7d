//! The requests of a client to the resource. The client does not check its lease again before it sends one.

use std::{collections::HashMap, net::SocketAddr};

use fencepost_workload::resource::{Request, RequestKind};
use tokio::sync::Mutex;

use super::protocol::{Outcome, done};
use crate::resource::ask;

/// The versions that were read, by grant.
#[derive(Debug, Default)]
pub(super) struct ResourceClient(Mutex<HashMap<String, u64>>);

impl ResourceClient {
    pub(super) async fn read(&self, order: u64, grant: String, fence: Option<u64>, resource: SocketAddr) {
        self.ask(order, Request { grant, fence, kind: RequestKind::Read }, resource).await;
    }

    /// Reads under a shared lock.
    pub(super) async fn look(&self, order: u64, grant: String, fence: Option<u64>, resource: SocketAddr) {
        self.ask(order, Request { grant, fence, kind: RequestKind::Look }, resource).await;
    }

    pub(super) async fn write(&self, order: u64, grant: String, fence: Option<u64>, resource: SocketAddr) {
        let basis = self.0.lock().await.get(&grant).copied().unwrap_or(0);
        self.ask(order, Request { grant, fence, kind: RequestKind::Write { basis } }, resource).await;
    }

    async fn ask(&self, order: u64, request: Request, resource: SocketAddr) {
        match ask(resource, &request).await {
            Ok(answer) => {
                // Save the version before reporting the outcome, since the next order may be a write.
                self.0.lock().await.insert(request.grant, answer.version);
                done(order, answer.taken.into(), "");
            }
            Err(error) => done(order, Outcome::Failed, error.to_string()),
        }
    }
}
