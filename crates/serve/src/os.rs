//! All that differs between Linux and other POSIX systems.

#[cfg(not(unix))]
compile_error!("the service is not available on Windows: run it on Linux or macOS");

#[cfg(target_os = "linux")]
mod socket_owners;

use std::time::Duration;

use tokio::net::TcpStream;

#[cfg(target_os = "linux")]
pub(crate) use self::socket_owners::SocketOwners;

/// POSIX has no way to learn who owns the other end of a TCP connection.
#[cfg(not(target_os = "linux"))]
#[derive(Debug)]
pub(crate) enum SocketOwners {}

#[cfg(not(target_os = "linux"))]
impl SocketOwners {
    pub(crate) fn open() -> std::io::Result<Self> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn user_of(&mut self, _local: std::net::SocketAddr, _remote: std::net::SocketAddr) -> Option<u32> {
        match *self {}
    }
}

/// The id under which all users appear that this user namespace does not map, or `None` if it maps everybody. See
/// "Unmapped user and group IDs" in `user_namespaces(7)`.
#[cfg(target_os = "linux")]
pub(crate) fn id_of_unmapped_users() -> Option<u32> {
    use std::{fs::read_to_string, io::ErrorKind, path::Path};

    const USUAL_ID: u32 = 65_534;

    let maps_everybody = match read_to_string("/proc/self/uid_map") {
        Ok(map) => {
            let lengths = map.lines().filter_map(|range| range.split_whitespace().nth(2)?.parse::<u64>().ok());
            lengths.sum::<u64>() >= u64::from(u32::MAX)
        }
        // A kernel without user namespaces has no such file. Without /proc, there is no way to know.
        Err(error) => error.kind() == ErrorKind::NotFound && Path::new("/proc/self").exists(),
    };
    let configured = read_to_string("/proc/sys/kernel/overflowuid").ok().and_then(|id| id.trim().parse().ok());
    (!maps_everybody).then_some(configured.unwrap_or(USUAL_ID))
}

/// POSIX has no user namespaces.
#[cfg(not(target_os = "linux"))]
pub(crate) fn id_of_unmapped_users() -> Option<u32> {
    None
}

/// Lets the system close the connection when the other host does not confirm data for this long.
#[cfg(target_os = "linux")]
pub(crate) fn limit_unconfirmed_data(socket: &TcpStream, span: Duration) {
    let millis = u32::try_from(span.as_millis()).unwrap_or(u32::MAX);
    let _ = rustix::net::sockopt::set_tcp_user_timeout(socket, millis);
}

/// POSIX has no such option, so the system's own limit applies.
#[cfg(not(target_os = "linux"))]
pub(crate) fn limit_unconfirmed_data(_socket: &TcpStream, _span: Duration) {}
