//! Asks Linux which user owns a TCP socket of this host, with one request of sock_diag(7).
//!
//! # Design
//!
//! **The kernel looks up one socket by its addresses.** Rejected: `/proc/net/tcp`, which lists all sockets of the host
//! for each question, and can skip one while others open and close.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
};

use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const LOOPBACK_INTERFACE: u32 = 1;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;

// Offsets in a reply, which is `nlmsghdr` and `inet_diag_msg`.
const TYPE_AT: usize = 4;
const PORTS_AT: usize = 20;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// The connection to the kernel.
#[derive(Debug)]
pub(crate) struct SocketOwners(OwnedFd);

impl SocketOwners {
    pub(crate) fn open() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        Ok(Self(net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?))
    }

    /// The user of the open socket that is bound to `local` and connected to `remote`, whose port is 0 for a listener.
    pub(crate) fn user_of(&mut self, local: SocketAddr, remote: SocketAddr) -> Option<u32> {
        // The kernel has replied when `send` returns.
        net::send(&self.0, &request(local, remote), SendFlags::empty()).ok()?;
        let mut buffer = [0; 512];
        let (length, _) = net::recv(&self.0, &mut buffer[..], RecvFlags::empty()).ok()?;
        let reply = &buffer[..length];
        let number_at = |at: usize| Some(u32::from_ne_bytes(*reply.get(at..)?.first_chunk()?));

        let is_found = reply.get(TYPE_AT..)?.starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
        // If the connection is gone, the kernel describes a listener on the same port instead.
        let is_same = reply.get(PORTS_AT..)?.starts_with(&ports(local, remote));
        // A socket that its process has closed has no inode, and may seem to belong to root.
        let is_open = number_at(INODE_AT)? != 0;
        number_at(UID_AT).filter(|_| is_found && is_same && is_open)
    }
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let sequence_and_sender = [0; 8];
    let all_states = [0xff; 4];
    let no_cookie = [0xff; 8];
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &all_states,
        &ports(local, remote),
        &padded(local.ip()),
        &padded(remote.ip()),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &no_cookie,
    ]
    .concat()
}

fn ports(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    [local.port().to_be_bytes(), remote.port().to_be_bytes()].concat()
}

fn padded(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => [&address.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_connection_has_a_user() {
        let mut owners = SocketOwners::open().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let service = listener.local_addr().unwrap();
        let client = TcpStream::connect(service).unwrap();
        let (_accepted, from) = listener.accept().unwrap();

        assert_eq!(owners.user_of(from, service), Some(rustix::process::geteuid().as_raw()));
        assert_eq!(owners.user_of(service, service), None, "the listener is not that connection");
        drop(client);
        assert_eq!(owners.user_of(from, service), None);
    }
}
