//! Tells the connections of the service's own user and root from those of the host's other users.
//!
//! # Design
//!
//! **Without tokens, a TCP port serves only those who could use the store anyway.** Every user of a host can connect to
//! its loopback address, and the service would lend them the store's password or its private directory. Rejected:
//! always requiring tokens, which a developer who tries the service with `curl` does not need.

use std::{io, net::SocketAddr};

use tokio::net::TcpStream;

use crate::os::{self, SocketOwners};

const ROOT: u32 = 0;

#[derive(Debug)]
pub(crate) struct OwnUser {
    owners: SocketOwners,
    /// The owner of the listening socket.
    id: u32,
}

impl OwnUser {
    /// Fails if the system does not even reveal the user of the service's own listener at `address`, or reports other
    /// users as this one.
    pub(crate) fn of_listener(address: SocketAddr) -> io::Result<Self> {
        let refusal = |reason: String| {
            let message = format!(
                "{reason}, so every user could use the store through it; pass --tokens FILE or --listen unix:PATH, or \
                 --no-auth if you trust them all"
            );
            io::Error::new(io::ErrorKind::InvalidInput, message)
        };

        let id = rustix::process::geteuid().as_raw();
        if let Some(unmapped) = os::id_of_unmapped_users().filter(|unmapped| [id, ROOT].contains(unmapped)) {
            return Err(refusal(format!(
                "users outside this user namespace appear as the user {unmapped}, whom the service at {address} trusts"
            )));
        }

        let found = SocketOwners::open().ok().and_then(|mut owners| {
            // Some sandboxes report the same user for every socket.
            (owners.user_of(address, SocketAddr::new(address.ip(), 0))? == id).then_some(Self { owners, id })
        });
        found.ok_or_else(|| refusal(format!("this system does not tell the service which user connects to {address}")))
    }

    /// Whether this user or root has the other end of the connection.
    pub(crate) fn has_opened(&mut self, stream: &TcpStream, from: SocketAddr) -> bool {
        let user = stream.local_addr().ok().and_then(|to| self.owners.user_of(from, to));
        // After a reset, a new connection of another user could have the same addresses.
        let is_connected = stream.peer_addr().is_ok();
        is_connected && user.is_some_and(|user| user == self.id || user == ROOT)
    }
}
