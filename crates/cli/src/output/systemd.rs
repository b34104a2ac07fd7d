//! Notifies systemd of this service's state, as sd_notify(3) describes it.
//!
//! # Design
//!
//! **No message waits for systemd.** This process also renews the lease. Rejected: the crate `sd-notify`, which waits
//! while the socket is full, and knows no abstract sockets.

use std::{
    io,
    os::unix::{
        ffi::OsStrExt,
        net::{SocketAddr, UnixDatagram},
    },
};

use crate::{os, output::display};

/// Sends `message` if systemd has set `NOTIFY_SOCKET`.
pub(crate) fn notify(message: &str) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => os::abstract_socket(name)?,
        _ => SocketAddr::from_pathname(&socket)?,
    };
    let ours = UnixDatagram::unbound()?;
    ours.set_nonblocking(true)?;
    ours.send_to_addr(message.as_bytes(), &address).map(drop)
}

/// Whether this process has only inherited its unit from a program that systemd started, and that decides by itself
/// when the unit is ready. With `PrivatePIDs=`, systemd 257 sets the variable to the pid outside the namespace
/// (<https://github.com/systemd/systemd/issues/38137>), but process 1 cannot have such a program above it.
#[cfg(feature = "serve")]
pub(crate) fn has_started_another_process() -> bool {
    let own = std::process::id();
    own != 1 && std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid != own.to_string())
}

/// Sets the line that `systemctl status` shows. It ignores a failure, since the next status replaces this one.
pub(crate) fn notify_status(line: &str) {
    let _ = notify(&format!("STATUS={}", display::harmless(line)));
}
