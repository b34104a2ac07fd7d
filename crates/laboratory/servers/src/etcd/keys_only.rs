//! A relay that makes an older etcd answer like version 3.7, which leaves the lease out of a `keys_only` read
//! (<https://github.com/etcd-io/etcd/pull/21791>).
//!
//! The relay looks for a `KeyValue` whose lease directly follows its version, so that it has no value, and overwrites
//! the lease with a zero of the same length. No frame changes its size, so the flow control of HTTP/2 stays right. The
//! relay runs on threads, because some tests block or end their runtime.

use std::{
    collections::HashMap,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

/// The protobuf tags of `create_revision`, `mod_revision`, `version` and `lease`. Each is followed by a varint.
const TAGS: [u8; 4] = [0x10, 0x18, 0x20, 0x30];
/// The bit that says that a varint has another byte.
const CONTINUES: u8 = 0x80;
/// A frame's header has its length (3 bytes), type, flags and stream (4 bytes).
const FRAME_HEADER: usize = 9;
const DATA: u8 = 0;

/// A relay in front of etcd that removes the leases from `keys_only` replies. Dropping it closes its port.
#[derive(Debug)]
pub struct LeaselessKeys {
    /// The address to which clients connect.
    pub address: SocketAddr,
    is_dropped: Arc<AtomicBool>,
}

impl LeaselessKeys {
    /// Relays to `server` from a free port of the loopback interface.
    pub fn before(server: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let relay = Self { address: listener.local_addr()?, is_dropped: Arc::default() };
        let is_dropped = relay.is_dropped.clone();
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !is_dropped.load(SeqCst)).flatten() {
                thread::spawn(move || relay_connection(&client, server));
            }
        });
        Ok(relay)
    }
}

impl Drop for LeaselessKeys {
    fn drop(&mut self) {
        self.is_dropped.store(true, SeqCst);
        let _ = TcpStream::connect(self.address); // wakes the thread that accepts connections
    }
}

fn relay_connection(client: &TcpStream, server: SocketAddr) -> io::Result<()> {
    let server = &TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::copy(&mut &*client, &mut &*server);
            let _ = server.shutdown(Shutdown::Both);
        });
        let _ = relay_replies(server, client);
        client.shutdown(Shutdown::Both)
    })
}

fn relay_replies(mut server: &TcpStream, mut client: &TcpStream) -> io::Result<()> {
    let mut streams = HashMap::<Vec<u8>, Scanner>::new();
    loop {
        let mut frame = vec![0; FRAME_HEADER];
        server.read_exact(&mut frame)?;
        frame.resize(FRAME_HEADER + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
        let (header, payload) = frame.split_at_mut(FRAME_HEADER);
        server.read_exact(payload)?;
        if header[3] == DATA {
            let scanner = streams.entry(header[5..].to_vec()).or_default();
            for byte in payload {
                *byte = scanner.pass(*byte);
            }
        }
        client.write_all(&frame)?;
    }
}

/// Follows the bytes of one stream, in which a message can span several frames.
#[derive(Default)]
struct Scanner {
    /// How many of the [`TAGS`] have come in a row.
    tags_seen: usize,
    is_in_varint: bool,
}

impl Scanner {
    /// Returns the byte that the client gets in place of `byte`.
    fn pass(&mut self, byte: u8) -> u8 {
        if self.is_in_varint {
            self.is_in_varint = byte & CONTINUES != 0;
            return if self.tags_seen == TAGS.len() { byte & CONTINUES } else { byte };
        }
        let is_next_tag = TAGS.get(self.tags_seen) == Some(&byte);
        self.tags_seen = if is_next_tag { self.tags_seen + 1 } else { usize::from(byte == TAGS[0]) };
        self.is_in_varint = self.tags_seen > 0;
        byte
    }
}
