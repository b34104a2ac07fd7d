//! Connects to a host name that has several addresses, of which some may be silent.
//!
//! # Design
//!
//! **The next attempt starts while the last one still runs.** So a slow server keeps its time limit. Rejected: a part
//! of the limit for each address.

use std::{
    error::Error,
    future::poll_fn,
    io, iter,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    pin::{Pin, pin},
    task::Poll,
    time::Duration,
};

use tokio::time::{Sleep, sleep};

/// How long an attempt runs before the next one begins. Browsers wait 250 ms. But MySQL blocks a host that breaks off
/// too many handshakes, so the client should not start a second attempt just because a server is distant.
const HEAD_START: Duration = Duration::from_millis(750);

/// Calls `connect` with one address of `host` after the other, so that each has its turn within `limit`, and returns
/// the first connection. The addresses are those of [`resolve`].
///
/// # Errors
/// The first refusal of a server, or else the last error of the network. If all addresses are silent, the caller must
/// end the wait.
///
/// # Cancel safety
/// As `connect`.
pub async fn first_to_answer<T, E: Error + 'static, F: Future<Output = Result<T, E>>>(
    host: &str,
    limit: Duration,
    connect: impl Fn(Option<IpAddr>) -> F,
) -> Result<T, E> {
    // A server's refusal must be returned before `limit` is over, or the caller would report a timeout instead.
    let nearly_over = sleep(limit - limit / 10);
    race(&resolve(host).await, limit, nearly_over, connect).await
}

/// The addresses of `host`, or one `None` if the caller must use the host as it is: an address, or a name that has
/// none.
pub async fn resolve(host: &str) -> Vec<Option<IpAddr>> {
    // Only an address of IPv6 has a colon.
    if host.contains(':') || host.parse::<IpAddr>().is_ok() {
        return vec![None];
    }
    // `IpAddr` has no room for the interface of a link-local address.
    let has_interface = |address: &SocketAddr| matches!(address, SocketAddr::V6(address) if address.scope_id() != 0);
    let name = (host.to_owned(), 0);
    match tokio::task::spawn_blocking(move || name.to_socket_addrs()).await {
        Ok(Ok(found)) if found.len() > 0 && !found.as_slice().iter().any(has_interface) => {
            found.map(|address| Some(address.ip())).collect()
        }
        _ => vec![None],
    }
}

/// Starts the next address whenever an attempt fails or has had its head start. `addresses` must not be empty.
async fn race<A: Copy, T, E: Error + 'static, F: Future<Output = Result<T, E>>>(
    addresses: &[A],
    limit: Duration,
    nearly_over: Sleep,
    connect: impl Fn(A) -> F,
) -> Result<T, E> {
    let head_start = HEAD_START.min(limit / (addresses.len() as u32 + 1));
    let mut untried = addresses.iter();
    let mut attempts = Vec::new();
    let mut refusal = None;
    let mut nearly_over = pin!(nearly_over);

    loop {
        attempts.extend(untried.next().map(|&address| Box::pin(connect(address))));
        tokio::select! {
            biased;
            outcome = next_end(&mut attempts) => match outcome {
                Ok(connection) => return Ok(connection),
                Err(error) if attempts.is_empty() && untried.len() == 0 => return Err(refusal.unwrap_or(error)),
                Err(error) if refusal.is_none() && is_refusal(&error) => refusal = Some(error),
                Err(_) => {}
            },
            () = sleep(head_start), if untried.len() > 0 => {}
            () = &mut nearly_over, if refusal.is_some() => return Err(refusal.expect("this branch has one")),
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

/// Whether a server has answered, for example to refuse the login. Errors of the operating system don't count, not even
/// "connection refused".
fn is_refusal<E: Error + 'static>(error: &E) -> bool {
    let mut causes = iter::successors(Some::<&dyn Error>(error), |cause| (*cause).source());
    !causes.any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|cause| cause.raw_os_error().is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an address: `y` answers, `l` answers late, `s` is silent, `n` has no route, `r` refuses the
    /// login.
    async fn outcome(servers: &str) -> String {
        let limit = Duration::from_secs(5);
        let connect = async |server: u8| match server {
            b'y' => Ok(()),
            b'l' => {
                sleep(limit * 7 / 10).await;
                Ok(())
            }
            b'n' => Err(io::Error::from_raw_os_error(101)),
            b'r' => Err(io::Error::other("refused")),
            _ => std::future::pending().await,
        };
        let racing = race(servers.as_bytes(), limit, sleep(limit * 9 / 10), connect);
        match tokio::time::timeout(limit, racing).await.expect(servers) {
            Ok(()) => "connected".to_owned(),
            Err(error) => error.raw_os_error().map_or(error.to_string(), |_| "no route".to_owned()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_that_answers_is_enough() {
        for servers in ["y", "sy", "ny", "ry", "ssssssssy", "ls", "ln", "lr", "rl"] {
            assert_eq!(outcome(servers).await, "connected", "{servers}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn c4_a_refusal_counts_more_than_silence_and_a_missing_route() {
        for servers in ["r", "rn", "nr", "rs", "sr"] {
            assert_eq!(outcome(servers).await, "refused", "{servers}");
        }
        assert_eq!(outcome("nn").await, "no route");
    }
}
