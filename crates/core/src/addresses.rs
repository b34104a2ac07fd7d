//! Connects to a host name that has several addresses, of which some may be silent.
//!
//! # Design
//!
//! **The next attempt begins beside the last one, and late.** A slow server keeps the whole time limit. MySQL blocks a host that
//! breaks off too many handshakes, so an attempt that is only slow should seldom get a rival. Rejected: a part of the limit for each
//! address; the 250 ms that browsers wait.

use std::{
    error::Error,
    future::poll_fn,
    io, iter,
    net::{IpAddr, ToSocketAddrs},
    pin::Pin,
    task::Poll,
    time::Duration,
};

/// Calls `connect` with one address of `host` after the other, so that each has its turn within `limit`, and returns the first
/// connection. `connect` gets `None` if it must use the host as it is: an address, or a name that has none.
///
/// # Errors
/// The first refusal of a server, or else the last error of the network.
///
/// # Cancel safety
/// As `connect`.
pub async fn first_to_answer<T, E: Error + 'static, F: Future<Output = Result<T, E>>>(
    host: &str,
    limit: Duration,
    connect: impl Fn(Option<IpAddr>) -> F,
) -> Result<T, E> {
    let addresses = resolve(host).await;
    if addresses.is_empty() {
        return connect(None).await;
    }
    race(&addresses, limit, |address| connect(Some(address))).await
}

async fn resolve(host: &str) -> Vec<IpAddr> {
    // Only an address of IPv6 has a colon.
    if host.contains(':') || host.parse::<IpAddr>().is_ok() {
        return Vec::new();
    }
    let name = (host.to_owned(), 0);
    match tokio::task::spawn_blocking(move || name.to_socket_addrs()).await {
        // `IpAddr` has no room for the interface of a link-local address.
        Ok(Ok(found)) if !found.as_slice().iter().any(|one| one.to_string().contains('%')) => {
            found.map(|one| one.ip()).collect()
        }
        _ => Vec::new(),
    }
}

/// `addresses` must not be empty.
async fn race<T, E: Error + 'static, F: Future<Output = Result<T, E>>>(
    addresses: &[IpAddr],
    limit: Duration,
    connect: impl Fn(IpAddr) -> F,
) -> Result<T, E> {
    let head_start = limit / (addresses.len() as u32 + 1);
    let (mut untried, mut attempts, mut failure) = (addresses.iter(), Vec::new(), None);
    loop {
        attempts.extend(untried.next().map(|&address| Box::pin(connect(address))));
        let has_waited_enough = match tokio::time::timeout(head_start, next_end(&mut attempts)).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => {
                failure = failure.filter(is_refusal).or(Some(error));
                attempts.is_empty()
            }
            Err(_) => failure.as_ref().is_some_and(is_refusal),
        };
        if let Some(failure) = failure.take_if(|_| has_waited_enough && untried.len() == 0) {
            return Err(failure);
        }
    }
}

/// Waits for the next attempt that ends, and removes it.
async fn next_end<F: Future>(attempts: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for index in 0..attempts.len() {
            if let Poll::Ready(outcome) = attempts[index].as_mut().poll(context) {
                attempts.remove(index);
                return Poll::Ready(outcome);
            }
        }
        Poll::Pending
    })
    .await
}

/// Whether a server has answered. Otherwise the error comes from the operating system.
fn is_refusal<E: Error + 'static>(error: &E) -> bool {
    let mut causes = iter::successors(Some::<&dyn Error>(error), |cause| (*cause).source());
    !causes.any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|cause| cause.raw_os_error().is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an address: `y` answers, `l` answers late, `s` is silent, `n` has no route, `r` refuses the login.
    async fn outcome(servers: &str) -> String {
        let limit = Duration::from_millis(300);
        let addresses: Vec<_> = servers.bytes().map(|letter| IpAddr::from([0, 0, 0, letter])).collect();
        let connect = async |address: IpAddr| match address {
            IpAddr::V4(address) => match address.octets()[3] {
                b'y' => Ok(()),
                b'l' => {
                    tokio::time::sleep(limit).await;
                    Ok(())
                }
                b'n' => Err(io::Error::from_raw_os_error(101)),
                b'r' => Err(io::Error::other("refused")),
                _ => std::future::pending().await,
            },
            IpAddr::V6(_) => unreachable!(),
        };
        match race(&addresses, limit, connect).await {
            Ok(()) => "connected".to_owned(),
            Err(error) => error.raw_os_error().map_or(error.to_string(), |_| "no route".to_owned()),
        }
    }

    #[tokio::test]
    async fn one_address_that_answers_is_enough() {
        for servers in ["y", "sy", "ny", "ry", "snsy", "ls", "ln"] {
            assert_eq!(outcome(servers).await, "connected", "{servers}");
        }
    }

    #[tokio::test]
    async fn c4_a_refusal_counts_more_than_silence_and_a_missing_route() {
        for servers in ["r", "rn", "nr", "rs", "sr"] {
            assert_eq!(outcome(servers).await, "refused", "{servers}");
        }
        assert_eq!(outcome("nn").await, "no route");
    }
}
