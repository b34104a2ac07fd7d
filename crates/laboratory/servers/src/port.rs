//! Ports for servers that do not listen yet, or that are about to listen again.
//!
//! # Design
//!
//! **A process reserves blocks of TCP ports.** Test programs run at the same time. Without a reservation,
//! one would start its server on the port of another's killed server, and that one's clients would reach the wrong
//! data. The reservation is a UDP socket on the block's first port, so it needs no file, and a kill leaves nothing
//! behind.

use std::{
    collections::VecDeque,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    ops::Range,
    process,
    sync::{LazyLock, Mutex},
};

/// The ports are below the range of outgoing connections. Such a connection could take a port before the server starts,
/// or during its restart. They begin above 10080, the highest port that browsers refuse.
const FIRST: u16 = 10_100;
const BLOCKS: u16 = 440;
const PORTS_PER_BLOCK: u16 = 50;
/// A long run of the laboratory must leave blocks for others, and for itself.
const MOST_RESERVED: usize = 100;

/// Returns a loopback address with a free port. No caller in any process gets that port again, until this process has
/// ended or has taken about 5,000 more.
pub fn free_address() -> SocketAddr {
    // A client can outlive its test program, so the next program begins at another block.
    static PORTS: LazyLock<Mutex<Ports>> = LazyLock::new(|| Mutex::new(Ports::from_block(process::id())));
    PORTS.lock().expect("no earlier call has run out of ports").take()
}

struct Ports {
    next_block: u16,
    /// The rest of the last block.
    unused: Range<u16>,
    reservations: VecDeque<UdpSocket>,
}

impl Ports {
    fn from_block(number: u32) -> Self {
        let next_block = u16::try_from(number % u32::from(BLOCKS)).expect("a number below BLOCKS");
        Self { next_block, unused: 0..0, reservations: VecDeque::new() }
    }

    fn take(&mut self) -> SocketAddr {
        loop {
            match self.unused.find(|port| TcpListener::bind(loopback(*port)).is_ok()) {
                Some(port) => return loopback(port),
                None => self.reserve_block(),
            }
        }
    }

    fn reserve_block(&mut self) {
        if self.reservations.len() == MOST_RESERVED {
            self.reservations.pop_front();
        }
        for _ in 0..BLOCKS {
            let first = FIRST + self.next_block * PORTS_PER_BLOCK;
            self.next_block = (self.next_block + 1) % BLOCKS;
            if let Ok(reservation) = UdpSocket::bind(loopback(first)) {
                self.reservations.push_back(reservation);
                self.unused = first..first + PORTS_PER_BLOCK;
                return;
            }
        }
        panic!("no port is free for a test server: end the other test programs");
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn two_programs_never_get_the_same_port_although_nothing_listens_there() {
        let mut programs = [Ports::from_block(7), Ports::from_block(7)];
        let given: HashSet<_> = (0..240).map(|turn| programs[turn % 2].take()).collect();
        assert_eq!(given.len(), 240);
    }

    #[test]
    fn a_long_run_does_not_use_up_the_ports() {
        let mut ports = Ports::from_block(0);
        for _ in 0..2 * BLOCKS {
            ports.reserve_block();
        }
        assert_eq!(ports.reservations.len(), MOST_RESERVED);
    }
}
