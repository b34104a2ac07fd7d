//! Connections: where clients arrive, and what the service knows of each.

use std::{
    convert::Infallible,
    io,
    os::unix::fs::FileTypeExt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::extract::FromRequestParts;
use http::request::Parts;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
};

use crate::{
    auth::Access,
    config::{Config, Listen},
    os,
    own_user::OwnUser,
    problem::Problem,
};

/// The system closes a connection whose other end does not confirm data for this long.
pub(crate) const VANISHED_AFTER: Duration = Duration::from_secs(30);

/// Where clients connect.
#[derive(Debug)]
pub(crate) enum Listener {
    Tcp(TcpListener, Option<OwnUser>),
    Unix(UnixListener),
}

/// The byte stream of a connection. Its [`Peer`] sets the socket options.
pub(crate) enum Stream {
    Tcp(Socket),
    Unix(UnixStream),
}

impl Listener {
    pub(crate) async fn bind(config: &Config) -> io::Result<(Self, Listen)> {
        let listen = &config.listen;
        let explained = |error: io::Error| io::Error::new(error.kind(), format!("cannot listen at {listen}: {error}"));
        match listen {
            Listen::Tcp(address) => {
                let advised = |error: io::Error| {
                    explained(io::Error::new(error.kind(), format!("{error}; choose another address")))
                };
                let listener = TcpListener::bind(address).await.map_err(advised)?;
                let address = listener.local_addr()?;
                let own_user = config.serves_only_own_user().then(|| OwnUser::of_listener(address)).transpose()?;
                Ok((Self::Tcp(listener, own_user), Listen::Tcp(address)))
            }
            Listen::Unix(path) => {
                // A service that was killed leaves its socket behind, which then refuses connections. Other kinds of
                // files refuse them too, and must stay.
                let is_socket = std::fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
                let connected = UnixStream::connect(path).await;
                if is_socket && connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
                    std::fs::remove_file(path).map_err(explained)?;
                }
                Ok((Self::Unix(UnixListener::bind(path).map_err(explained)?), listen.clone()))
            }
        }
    }

    pub(crate) async fn accept(&mut self) -> io::Result<(Stream, Peer)> {
        match self {
            Self::Tcp(listener, own_user) => {
                let (stream, from) = listener.accept().await?;
                let is_stranger = own_user.as_mut().is_some_and(|user| !user.has_opened(&stream, from));
                let stream = Arc::new(stream);
                let peer = Peer { name: from.to_string().into(), is_stranger, socket: Some(stream.clone()) };
                // It fails if the client has closed the connection already.
                let _ = stream.set_nodelay(true);
                peer.vanishes_within(VANISHED_AFTER);
                Ok((Stream::Tcp(Socket(stream)), peer))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
                let name = pid.map_or_else(|| "unix".to_owned(), |pid| format!("pid {pid}"));
                Ok((Stream::Unix(stream), Peer { name: name.into(), is_stranger: false, socket: None }))
            }
        }
    }
}

/// The client at the other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) name: Arc<str>,
    /// Whether the service serves only its own user and root, and this client is neither.
    pub(crate) is_stranger: bool,
    socket: Option<Arc<TcpStream>>,
}

impl Peer {
    /// Names the client in the record of a break or a pause. Unlike its label, it cannot choose this text.
    pub(crate) fn described(&self, access: &Access) -> String {
        format!("{} at {}", access.token.as_deref().unwrap_or("a client"), self.name)
    }

    /// The labels that name the client in listings: the name that it sent or else its address, and its token's name.
    pub(crate) fn labels(&self, name: Option<&str>, access: Access) -> Result<Vec<(&'static str, String)>, Problem> {
        let name = name.unwrap_or(&self.name);
        if name.len() > 256 || name.chars().any(char::is_control) {
            return Err(Problem::field("client", "write at most 256 bytes, without control characters"));
        }
        let client = ("client", name.to_owned());
        Ok(std::iter::once(client).chain(access.token.map(|name| ("token", name))).collect())
    }

    /// Makes the system close the connection when the client's host does not acknowledge data for `span`, or for half a
    /// minute if that is less.
    pub(crate) fn vanishes_within(&self, span: Duration) {
        if let Some(socket) = &self.socket {
            os::limit_unconfirmed_data(socket, span.min(VANISHED_AFTER));
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Peer {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        // The server inserts the peer into each request.
        Ok(parts.extensions.get::<Peer>().expect("each request knows its connection").clone())
    }
}

/// A connection whose options can be set while it is in use.
pub(crate) struct Socket(Arc<TcpStream>);

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.poll_read_ready(context))?;
            match self.0.try_read(buffer.initialize_unfilled()) {
                Ok(read) => {
                    buffer.advance(read);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.poll_write_ready(context))?;
            match self.0.try_write(data) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let done =
            self.0.try_io(Interest::WRITABLE, || Ok(rustix::net::shutdown(&*self.0, rustix::net::Shutdown::Write)?));
        Poll::Ready(done.or_else(|error| if error.kind() == io::ErrorKind::WouldBlock { Ok(()) } else { Err(error) }))
    }
}
