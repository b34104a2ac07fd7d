//! A network that can fail: a TCP relay between clients and a server.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{Mutex, Notify, mpsc, watch},
    task::JoinSet,
    time::Sleep,
};

/// The condition of a network: what it does to requests and replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Everything passes.
    Fair,
    /// Replies arrive this much later.
    SlowReplies(Duration),
    /// Requests arrive this much later, also when their sender is gone by then.
    SlowRequests(Duration),
    /// Each request arrives, and this much later it arrives again, on a connection of its own.
    Duplicates(Duration),
    /// Requests arrive, replies never do, and connections stay open.
    LostReplies,
    /// Requests never arrive, and connections stay open.
    LostRequests,
    /// Nothing arrives on either side, and connections stay open.
    Silence,
    /// Connections break and new ones end at once.
    Cut,
}

impl Condition {
    /// Whether this condition drops the data in this direction.
    fn loses(self, direction: Direction) -> bool {
        match self {
            Condition::Silence => true,
            Condition::LostReplies => direction == Direction::Reply,
            Condition::LostRequests => direction != Direction::Reply,
            _ => false,
        }
    }
}

/// A relay that listens on free ports. It ends when dropped.
#[derive(Debug)]
pub struct Network {
    condition: watch::Sender<Condition>,
    /// Changes whenever the open connections are to break.
    breaks: watch::Sender<()>,
    traffic: Arc<Traffic>,
    /// The address to which clients connect.
    pub address: SocketAddr,
    /// The address for each server, in their order, if the relay is in front of several.
    pub addresses: Vec<SocketAddr>,
    accepting: JoinSet<()>,
}

/// The state that a relay shares with its connections.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    request_bytes: AtomicU64,
    /// Whether the relay has delayed a request.
    has_delayed: watch::Sender<bool>,
    /// Whether all delays are over.
    delivers: watch::Sender<bool>,
    /// How many bytes of replies pass in a second. Zero means that there is no limit.
    reply_rate: AtomicU32,
    /// A connection holds this while its replies use the limited link.
    link: Mutex<()>,
    reply: Notify,
    hang_up: Notify,
}

impl Network {
    /// Relays to `server` from a free port of the loopback interface.
    pub async fn before(server: SocketAddr) -> std::io::Result<Self> {
        Self::before_all(&[server]).await
    }

    /// Starts one relay in front of several servers, with the same condition for all of them.
    pub async fn before_all(servers: &[SocketAddr]) -> std::io::Result<Self> {
        let places = servers.iter().map(|server| (SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0), *server));
        Self::at(&places.collect::<Vec<_>>()).await
    }

    async fn at(places: &[(SocketAddr, SocketAddr)]) -> std::io::Result<Self> {
        let condition = watch::Sender::new(Condition::Fair);
        let breaks = watch::Sender::new(());
        let mut addresses = Vec::new();
        let mut accepting = JoinSet::new();
        let traffic = Arc::default();
        for (at, server) in places {
            let listener = TcpListener::bind(at).await?;
            addresses.push(listener.local_addr()?);
            accepting.spawn(accept(listener, *server, condition.clone(), breaks.clone(), Arc::clone(&traffic)));
        }
        let address = *addresses.first().ok_or(std::io::ErrorKind::InvalidInput)?;
        Ok(Self { condition, breaks, traffic, address, addresses, accepting })
    }

    /// Like [`before_all`](Self::before_all), but listens at the servers' ports on another host. This is for servers
    /// that announce each other's ports to clients, but no host.
    pub async fn before_all_at(host: IpAddr, servers: &[SocketAddr]) -> std::io::Result<Self> {
        let places = servers.iter().map(|server| (SocketAddr::new(host, server.port()), *server));
        Self::at(&places.collect::<Vec<_>>()).await
    }

    /// Changes its condition, for open connections too.
    pub fn set(&self, condition: Condition) {
        self.condition.send_replace(condition);
    }

    /// Limits the bandwidth for replies, or lifts the limit. The connections take turns, as they do on a real link, so
    /// a reply waits only for the earlier ones of its own connection.
    pub fn limit_replies(&self, bytes_per_second: Option<u32>) {
        self.traffic.reply_rate.store(bytes_per_second.unwrap_or(0), Relaxed);
    }

    /// How many bytes of requests have arrived at the servers so far.
    pub fn arrived(&self) -> u64 {
        self.traffic.request_bytes.load(Relaxed)
    }

    /// Completes when the next bytes of a reply have been passed to a client.
    pub async fn next_reply(&self) {
        self.traffic.reply.notified().await;
    }

    /// Completes when the relay has read a request that it delays.
    pub async fn delayed_request(&self) {
        becomes_true(&self.traffic.has_delayed).await;
    }

    /// Delivers the delayed data now, and delays nothing from now on.
    pub fn end_delays(&self) {
        self.traffic.delivers.send_replace(true);
    }

    /// Returns a probe with which another task can check the effect of the present condition.
    pub fn witness(&self) -> Witness {
        Witness { now: *self.condition.borrow() }
    }

    /// Breaks the connections that are open, and lets new ones in.
    pub fn break_connections(&self) {
        self.breaks.send_replace(());
    }

    /// Closes the open connections towards their clients only. Delayed requests still reach the server, so those on a
    /// new connection can overtake them.
    pub fn hang_up(&self) {
        self.traffic.hang_up.notify_waiters();
    }

    /// Stops as a killed server does: it refuses new connections from the moment at which the open ones break.
    pub async fn vanish(mut self) {
        self.accepting.shutdown().await;
    }
}

/// Checks a condition: it sends a byte through a relay in that condition, to a server that sends it back. The relay is
/// its own, because the network may be gone before the byte can arrive.
#[derive(Clone, Copy, Debug)]
pub struct Witness {
    now: Condition,
}

/// A byte that has not arrived after this time counts as delayed or lost.
const SOON: Duration = Duration::from_millis(300);
/// A fair network answers within this time. Scenarios delay for a second or more.
const FAIR_WITHIN: Duration = Duration::from_millis(900);
/// The time limit for an effect that must come. A busy machine can be slow.
const PATIENCE: Duration = Duration::from_secs(10);

impl Witness {
    /// Whether the byte is delayed, lost or repeated as `condition` describes.
    pub async fn sees(self, condition: Condition) -> std::io::Result<bool> {
        let server = TcpListener::bind(("127.0.0.1", 0)).await?;
        let relay = TcpListener::bind(("127.0.0.1", 0)).await?;
        let behind = server.local_addr()?;
        let before = relay.local_addr()?;
        let (counter, mut arrived) = watch::channel(0);
        let now = watch::Sender::new(self.now);
        let breaks = watch::Sender::new(());
        let mut tasks = JoinSet::new();
        tasks.spawn(accept(relay, behind, now, breaks, Arc::default()));
        tasks.spawn(send_back(server, counter));

        let mut client = TcpStream::connect(before).await?;
        let sent = client.write_all(b"x").await.is_ok();
        let limit = match condition {
            Condition::Fair => FAIR_WITHIN,
            Condition::Cut => PATIENCE,
            _ => SOON,
        };
        let answer = tokio::time::timeout(limit, client.read_u8()).await;
        let came_back = matches!(answer, Ok(Ok(_)));
        let broke = !sent || matches!(answer, Ok(Err(_)));
        let is_missing = *arrived.borrow() == 0;
        let mut arrives = async |times: u32, within: Duration| {
            matches!(tokio::time::timeout(within, arrived.wait_for(|count| *count == times)).await, Ok(Ok(_)))
        };

        Ok(match condition {
            Condition::Fair => came_back,
            Condition::SlowReplies(_) | Condition::LostReplies => !came_back && arrives(1, PATIENCE).await,
            Condition::SlowRequests(_) | Condition::LostRequests | Condition::Silence => is_missing && !broke,
            Condition::Duplicates(delay) => arrives(2, delay + PATIENCE).await,
            Condition::Cut => broke,
        })
    }
}

async fn send_back(server: TcpListener, arrived: watch::Sender<u32>) {
    let mut connections = JoinSet::new();
    while let Ok((mut connection, _)) = server.accept().await {
        let arrived = arrived.clone();
        connections.spawn(async move {
            while let Ok(byte) = connection.read_u8().await {
                arrived.send_modify(|count| *count += 1);
                if connection.write_u8(byte).await.is_err() {
                    return;
                }
            }
        });
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.condition.send_replace(Condition::Cut);
        self.accepting.abort_all();
    }
}

async fn accept(
    listener: TcpListener,
    server: SocketAddr,
    condition: watch::Sender<Condition>,
    breaks: watch::Sender<()>,
    traffic: Arc<Traffic>,
) {
    while let Ok((client, _)) = listener.accept().await {
        if *condition.borrow() == Condition::Cut {
            continue;
        }

        let condition = condition.subscribe();
        let mut breaks = breaks.subscribe();
        let traffic = traffic.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = relay(client, server, condition, &traffic) => {}
                _ = breaks.changed() => {}
            }
        });
    }
}

/// Forwards the data of both sides, as far as the condition of the network allows.
pub(crate) async fn relay(
    client: TcpStream,
    server: SocketAddr,
    mut condition: watch::Receiver<Condition>,
    traffic: &Traffic,
) {
    let address = server;
    let Some(server) = reached(address).await else { return };
    let _ = client.set_nodelay(true);
    let _ = server.set_nodelay(true);
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let requests = condition.clone();
    let replies = condition.clone();
    let replying = async {
        tokio::select! {
            () = pass(from_server, to_client, replies, Direction::Reply, traffic) => return,
            () = traffic.hang_up.notified() => {}
        }
        std::future::pending().await
    };

    tokio::select! {
        () = pass(from_client, to_server, requests, Direction::Request(address), traffic) => {}
        () = replying => {}
        // A connection breaks in both directions at once.
        _ = condition.wait_for(|condition| *condition == Condition::Cut) => {}
    }
}

/// Tries to connect for a moment. A newly elected leader may not listen yet, and the relay has already accepted its
/// peer's connection.
async fn reached(server: SocketAddr) -> Option<TcpStream> {
    for _ in 0..50 {
        if let Ok(connection) = TcpStream::connect(server).await {
            return Some(connection);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    None
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    /// A request to this server.
    Request(SocketAddr),
    Reply,
}

/// Keeps reading while earlier data is still delayed, so that delays do not add up.
async fn pass(
    mut from: OwnedReadHalf,
    to: OwnedWriteHalf,
    mut condition: watch::Receiver<Condition>,
    direction: Direction,
    traffic: &Traffic,
) {
    let (on_its_way, arriving) = mpsc::unbounded_channel();
    let reading = async move {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let now = *condition.borrow_and_update();
            let delay = match (now, direction) {
                (Condition::SlowReplies(delay), Direction::Reply)
                | (Condition::SlowRequests(delay), Direction::Request(_)) => delay,
                (Condition::Duplicates(delay), Direction::Request(server)) => {
                    tokio::spawn(again(server, buffer[..length].to_vec(), delay));
                    Duration::ZERO
                }
                // The relay may read these bytes before it hears of the cut.
                (Condition::Cut, _) => return,
                // After a loss, the connection passes nothing more, since bytes after a gap would corrupt the protocol.
                (now, direction) if now.loses(direction) => return std::future::pending().await,
                _ => Duration::ZERO,
            };

            // Skip a sleep of zero, which would last a millisecond.
            let arrival = (!delay.is_zero()).then(|| tokio::time::sleep(delay));
            let _ = on_its_way.send((arrival, buffer[..length].to_vec())); // fails if the writing side has ended
            if direction != Direction::Reply && !delay.is_zero() {
                traffic.has_delayed.send_replace(true);
            }
        }

        // While data is lost, the relay also hides the end of the connection, as with a host that vanishes.
        let _ = condition.wait_for(|now| !now.loses(direction)).await;
        drop(on_its_way);
        std::future::pending().await
    };

    tokio::select! {
        () = reading => {}
        () = arrive(arriving, to, direction, traffic) => {}
    }
}

async fn arrive(
    mut arriving: mpsc::UnboundedReceiver<(Option<Sleep>, Vec<u8>)>,
    mut to: OwnedWriteHalf,
    direction: Direction,
    traffic: &Traffic,
) {
    while let Some((arrival, bytes)) = arriving.recv().await {
        if let Some(arrival) = arrival {
            tokio::select! {
                () = arrival => {}
                () = becomes_true(&traffic.delivers) => {}
            }
        }
        if direction == Direction::Reply {
            traffic.use_link(bytes.len()).await;
        }
        if to.write_all(&bytes).await.is_err() {
            return;
        }

        match direction {
            Direction::Request(_) => drop(traffic.request_bytes.fetch_add(bytes.len() as u64, Relaxed)),
            Direction::Reply => traffic.reply.notify_waiters(),
        }
    }
}

impl Traffic {
    /// Takes as long as the limited link needs for so many bytes.
    async fn use_link(&self, bytes: usize) {
        if let Some(span) = Duration::from_secs(bytes as u64).checked_div(self.reply_rate.load(Relaxed)) {
            let _link = self.link.lock().await;
            tokio::time::sleep(span).await;
        }
    }
}

async fn becomes_true(flag: &watch::Sender<bool>) {
    let _ = flag.subscribe().wait_for(|is_set| *is_set).await; // fails only without a sender
}

/// Sends a request again after the delay, and discards the reply.
async fn again(server: SocketAddr, request: Vec<u8>, delay: Duration) {
    tokio::time::sleep(delay).await;
    if let Ok(mut server) = TcpStream::connect(server).await
        && server.write_all(&request).await.is_ok()
    {
        let _ = server.shutdown().await;
        // A connection that is closed before its request was read may take the request with it.
        let mut answer = Vec::new();
        let _ = tokio::time::timeout(Duration::from_secs(5), server.read_to_end(&mut answer)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "timed"]
    async fn a_witness_distinguishes_each_condition_from_a_fair_network() {
        let server = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let network = Network::before(server.local_addr().expect("an address")).await.expect("a port");
        let late = Duration::from_secs(1);

        let bad = [
            Condition::SlowReplies(late),
            Condition::SlowRequests(late),
            Condition::Duplicates(Duration::from_millis(10)),
            Condition::LostReplies,
            Condition::LostRequests,
            Condition::Silence,
            Condition::Cut,
        ];

        for condition in bad {
            network.set(Condition::Fair);
            assert!(!network.witness().sees(condition).await.expect("ports"), "{condition:?} where there is none");
            network.set(condition);
            assert!(network.witness().sees(condition).await.expect("ports"), "{condition:?}");
            let fair = network.witness().sees(Condition::Fair).await.expect("ports");
            assert!(!fair || matches!(condition, Condition::Duplicates(_)));
        }
    }

    #[tokio::test]
    async fn a_silent_network_hides_the_end_of_a_connection() {
        let server = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let network = Network::before(server.local_addr().expect("an address")).await.expect("a port");
        let mut client = TcpStream::connect(network.address).await.expect("a connection");
        let (mut connection, _) = server.accept().await.expect("a connection");
        client.write_all(b"x").await.expect("it is open");
        connection.read_u8().await.expect("it passes");
        network.set(Condition::Silence);
        drop(client);
        let heard = tokio::time::timeout(Duration::from_millis(200), connection.read_u8()).await;
        assert!(heard.is_err(), "{heard:?}");
        network.set(Condition::Cut);
        connection.read_u8().await.expect_err("it is broken");
    }

    #[tokio::test]
    async fn a_late_request_arrives_after_a_hang_up() {
        let server = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let network = Network::before(server.local_addr().expect("an address")).await.expect("a port");
        network.set(Condition::SlowRequests(Duration::from_millis(200)));
        let mut client = TcpStream::connect(network.address).await.expect("a connection");
        let (mut connection, _) = server.accept().await.expect("a connection");
        connection.write_all(b"y").await.expect("it is open");
        client.read_u8().await.expect("it passes");
        client.write_all(b"x").await.expect("it is open");
        network.hang_up();
        client.read_u8().await.expect_err("it is closed");
        drop(client);
        assert_eq!(connection.read_u8().await.expect("it passes"), b'x');
    }

    #[tokio::test]
    async fn a_cut_lets_no_reply_through_that_waits_at_the_relay() {
        let server = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let network = Network::before(server.local_addr().expect("an address")).await.expect("a port");
        // The relay looks at its connections and at its condition in a random order.
        for _ in 0..100 {
            network.set(Condition::LostReplies);
            let mut client = TcpStream::connect(network.address).await.expect("a connection");
            let (mut connection, _) = server.accept().await.expect("a connection");
            client.write_all(b"x").await.expect("it is open");
            connection.read_u8().await.expect("it passes");
            connection.write_all(b"y").await.expect("it is open");
            tokio::task::yield_now().await; // the runtime notices the reply, and goes on with this test first
            network.set(Condition::Cut);
            client.read_u8().await.expect_err("no reply");
        }
    }
}
