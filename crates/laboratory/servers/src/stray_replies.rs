//! A relay that answers a request with the reply to another one, as a faulty connection pooler does.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// Records the reply to the first request that contains [`RECORDED`](Self::RECORDED). Each request that contains
/// [`REPLAYED`](Self::REPLAYED) gets that reply, and does not reach the server. The relay ends when dropped.
#[derive(Debug)]
pub struct StrayReplies {
    /// The address to which clients connect.
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
    _accepting: JoinSet<()>,
}

#[derive(Debug, Default)]
struct State {
    reply: Vec<u8>,
    /// Each open connection has a clone for each stray reply that it has carried.
    misled: Arc<()>,
}

impl StrayReplies {
    /// A name for the lock or cell of the first request.
    pub const RECORDED: &str = "reply-recorded";
    /// A name for the lock or cell of later requests.
    pub const REPLAYED: &str = "reply-replayed";

    /// Relays to `server` from a free port of the loopback interface.
    pub async fn before(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(relay(client, server, shared.clone()));
            }
        });
        Ok(Self { address, state, _accepting: accepting })
    }

    /// Whether a connection that has carried a stray reply is still open.
    pub fn has_misled_connection(&self) -> bool {
        Arc::strong_count(&self.state.lock().expect("no panic").misled) > 1
    }
}

async fn relay(mut client: TcpStream, server: SocketAddr, state: Arc<Mutex<State>>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let state = || state.lock().expect("no panic");
    let mut request = vec![0; 1 << 16];
    let mut reply = vec![0; 1 << 16];
    let mut is_recording = false;
    let mut misled = Vec::new();

    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let request @ [_, ..] = &request[..length?] else { return Ok(()) };
                let text = String::from_utf8_lossy(request);
                is_recording = text.contains(StrayReplies::RECORDED) && state().reply.is_empty();
                if text.contains(StrayReplies::REPLAYED) {
                    misled.push(state().misled.clone());
                    let stray = state().reply.clone();
                    client.write_all(&stray).await?;
                } else {
                    server.write_all(request).await?;
                }
            }
            length = server.read(&mut reply) => {
                let reply @ [_, ..] = &reply[..length?] else { return Ok(()) };
                if is_recording {
                    state().reply.extend(reply);
                }
                client.write_all(reply).await?;
            }
        }
    }
}
