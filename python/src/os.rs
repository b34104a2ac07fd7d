//! All that differs between operating systems: the sockets that wake an event loop, and the directory store.

#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

#[cfg(unix)]
mod unix {
    pub(crate) use std::os::{fd::RawFd as RawSocket, unix::net::UnixStream as Socket};
    use std::{io, os::fd::AsRawFd, path::PathBuf};

    use fencepost::Namespace;

    pub(crate) fn socket_pair() -> io::Result<(Socket, Socket)> {
        Socket::pair()
    }

    pub(crate) fn fileno(socket: &Socket) -> RawSocket {
        socket.as_raw_fd()
    }

    /// Where the directory store at `path` has the locks of `namespace`.
    pub(crate) fn lock_directory(path: &str, namespace: &Namespace) -> Option<PathBuf> {
        Some(fencepost_local::directory_of(path.as_ref(), namespace))
    }
}

#[cfg(windows)]
mod windows {
    use std::{
        io,
        net::{Ipv4Addr, TcpListener},
        os::windows::io::AsRawSocket,
        path::PathBuf,
    };
    pub(crate) use std::{net::TcpStream as Socket, os::windows::io::RawSocket};

    use fencepost::Namespace;

    pub(crate) fn socket_pair() -> io::Result<(Socket, Socket)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let writer = Socket::connect(listener.local_addr()?)?;
        writer.set_nodelay(true)?;
        loop {
            let (reader, peer) = listener.accept()?;
            // Another process can have connected first.
            if peer == writer.local_addr()? {
                return Ok((writer, reader));
            }
        }
    }

    pub(crate) fn fileno(socket: &Socket) -> RawSocket {
        socket.as_raw_socket()
    }

    pub(crate) fn lock_directory(_path: &str, _namespace: &Namespace) -> Option<PathBuf> {
        None
    }
}
