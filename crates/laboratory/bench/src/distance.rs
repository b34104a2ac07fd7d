//! A store at a distance: relays that delay everything by half a round trip in each direction.
//!
//! On the loopback interface, a round trip costs less than the work at its two ends, so the times say little about
//! round trips. At a distance, round trips dominate the times. The relays have their own threads, since the runtime's
//! timers count whole milliseconds, and the benchmark measures the runtime's thread.
//!
//! # Design
//!
//! **Hand-overs are judged in round trips, at a distance.** The relays delay the requests of Fencepost and those of the
//! baseline alike. Rejected: simulated time, which would measure a model; the kernel's delaying queue (`netem`), which
//! not every kernel has.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs},
    sync::mpsc,
    thread,
    time::Duration,
};

use fencepost::{
    Error, ErrorKind as Kind,
    clock::{BootClock, Clock, Moment},
    error::Operation,
    url::{
        StoreUrl,
        settings::{address, host_and_port},
    },
};

/// Starts a relay for each server of the store, and returns the URL that leads through them. They end with the process.
pub(crate) fn put(text: &str, round_trip: Duration) -> Result<String, Error> {
    let url = StoreUrl::parse(text)?;
    let port = default_port(url.scheme()).ok_or_else(|| {
        let message = format!("a store `{}:` cannot be put at a distance", url.scheme());
        refused(message).advise(
            "that works for redis, redlock, postgres, mysql, etcd and zookeeper: not without a server, not through TLS, \
             and not where servers tell their own addresses",
        )
    })?;
    let mut relays = Vec::new();
    for host in url.hosts() {
        let (name, port) = host_and_port(host, port)?;
        let relay = relay_to(&address(&name, port), round_trip / 2);
        relays.push(relay.map_err(|error| refused(format!("{host} cannot be put at a distance: {error}")))?);
    }
    Ok(through(text, &relays))
}

fn default_port(scheme: &str) -> Option<u16> {
    match scheme {
        "redis" | "redlock" => Some(6379),
        "postgres" | "postgresql" | "postgres+session" => Some(5432),
        "mysql" => Some(3306),
        "etcd" => Some(2379),
        "zookeeper" => Some(2181),
        _ => None,
    }
}

/// The URL with other hosts; logins, path and options stay.
fn through(text: &str, relays: &[SocketAddr]) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    let (authority, behind) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let hosts = authority.split(',').filter(|part| !part.is_empty());
    let hosts = hosts.zip(relays).map(|(part, relay)| match part.rsplit_once('@') {
        Some((login, _)) => format!("{login}@{relay}"),
        None => relay.to_string(),
    });
    format!("{scheme}://{}{behind}", hosts.collect::<Vec<_>>().join(","))
}

fn relay_to(server: &str, delay: Duration) -> std::io::Result<SocketAddr> {
    let server = server.to_socket_addrs()?.next().ok_or(ErrorKind::NotFound)?;
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        // If the relay cannot reach the server, it closes the client's connection.
        listener.incoming().flatten().for_each(|client| drop(connect(client, server, delay)));
    });
    Ok(address)
}

fn connect(client: TcpStream, server: SocketAddr, delay: Duration) -> std::io::Result<()> {
    let server = TcpStream::connect(server)?;
    for stream in [&client, &server] {
        stream.set_nodelay(true)?;
    }
    pass(client.try_clone()?, server.try_clone()?, delay);
    pass(server, client, delay);
    Ok(())
}

/// Keeps reading while earlier data is still delayed, so that the relay adds latency but does not limit throughput.
fn pass(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (on_its_way, arriving) = mpsc::channel::<(Moment, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if on_its_way.send((BootClock.now().after(delay), buffer[..length].to_vec())).is_err() {
                return;
            }
        }
    });

    thread::spawn(move || {
        for (arrival, bytes) in arriving {
            // A thread's sleep is exact to about 50 microseconds. That error is the same for Fencepost and for the
            // baseline.
            thread::sleep(arrival.since(BootClock.now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both); // the reader learns that the other end is gone
    });
}

fn refused(message: String) -> Error {
    Error::new(Kind::InvalidInput, Operation::Open, message).not_applied()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)] // a test that cannot set itself up has failed
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_of_a_url_change() {
        let relays = ["127.0.0.1:1".parse().unwrap(), "127.0.0.1:2".parse().unwrap()];
        for (before, after) in [
            ("redis://h:7/3?timeout=1s", "redis://127.0.0.1:1/3?timeout=1s"),
            ("postgres://a:p%40@h?x=/a,b", "postgres://a:p%40@127.0.0.1:1?x=/a,b"),
            ("redlock://a:b@h1,c:d@[::1]:9", "redlock://a:b@127.0.0.1:1,c:d@127.0.0.1:2"),
        ] {
            assert_eq!(through(before, &relays), after);
        }
    }

    #[test]
    fn a_store_that_no_relay_can_reach_is_refused() {
        for url in ["file:/tmp/x", "memory:x", "rediss://h", "redis+cluster://h"] {
            let refused = put(url, Duration::from_millis(1)).unwrap_err();
            assert_eq!(refused.kind(), Kind::InvalidInput, "{url}");
        }
    }

    #[test]
    #[ignore = "timed"]
    fn an_answer_takes_the_round_trip() {
        let server = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let relay = relay_to(&server.local_addr().unwrap().to_string(), Duration::from_millis(10)).unwrap();
        thread::spawn(move || {
            let (mut client, _) = server.accept().unwrap();
            let mut byte = [0];
            while client.read_exact(&mut byte).is_ok() && client.write_all(&byte).is_ok() {}
        });
        let mut client = TcpStream::connect(relay).unwrap();
        let mut byte = [7];
        let sent = BootClock.now();
        client.write_all(&byte).unwrap();
        client.read_exact(&mut byte).unwrap();
        assert!(BootClock.now().since(sent) >= Duration::from_millis(20));
    }
}
