//! Locks as many programs first write them. The client relies on its lease until it releases it, and a release does not
//! check the owner.
//!
//! On Redis, `SET key owner NX PX ttl` acquires and `DEL key` releases. One variant has a fence from `INCR` on the same
//! server, and another believes only until its TTL has passed on the monotonic clock. On PostgreSQL it is
//! `pg_try_advisory_lock`, even if the connection goes through a pool or leads to a standby.

use std::{
    collections::HashMap,
    io::{BufRead, BufReader as Lines, Write},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use fencepost_history::{Answer, Verb, What};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use super::{
    protocol::{Client, Message, Order, Outcome, Role, Task, done, record, say},
    resource_client::ResourceClient,
};
use crate::time::now;

/// How often the client tries again while another client holds the lock.
const POLL: Duration = Duration::from_millis(20);

pub(super) async fn serve(role: Role) -> Result<(), Box<dyn std::error::Error>> {
    let server = if role.client == Client::Advisory {
        let (server, connection) = tokio_postgres::connect(&role.url, NoTls).await?;
        tokio::spawn(connection);
        Server::Postgres(server)
    } else {
        Server::Redis(role.url.strip_prefix("redis://").ok_or("it speaks to a single Redis server")?.parse()?)
    };
    let locks = HashMap::new();
    let resource = ResourceClient::default();
    let mut naive = Naive { name: role.name, client: role.client, server, locks, resource };
    say(&Message::Ready { ready: true });
    let mut orders = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = orders.next_line().await? {
        naive.obey(serde_json::from_str(&line)?).await;
    }
    Ok(())
}

struct Naive {
    name: String,
    client: Client,
    server: Server,
    /// The held locks, by the names of their grants.
    locks: HashMap<String, TakenLock>,
    resource: ResourceClient,
}

struct TakenLock {
    lock: String,
    fence: Option<u64>,
    /// When the client asked for the lock, by the clock that a suspended machine stops.
    asked: Instant,
    ttl: Duration,
}

impl Naive {
    async fn obey(&mut self, Order { order, task }: Order) {
        match task {
            Task::Acquire { lock, grant, ttl_ms, wait_ms, .. } => {
                self.acquire(order, lock, grant, ttl_ms, wait_ms).await
            }
            Task::Check { grant } => self.check(order, grant),
            Task::Release { grant } => self.release(order, grant).await,
            Task::Read { grant, resource } => {
                self.resource.read(order, grant.clone(), self.fence(&grant), resource).await
            }
            Task::Write { grant, resource } => {
                self.resource.write(order, grant.clone(), self.fence(&grant), resource).await
            }
        }
    }

    async fn acquire(&mut self, order: u64, lock: String, grant: String, ttl_ms: u64, wait_ms: Option<u64>) {
        let begin = now();
        record(&self.name, What::asks(Verb::Acquire, lock.clone(), grant.clone()));
        let (from, asked) = loop {
            let sent = (now(), monotonic());
            match self.server.acquire(&lock, &grant, ttl_ms).await {
                Ok(true) => break sent,
                Ok(false) if wait_ms.is_some_and(|limit| now() - begin >= limit * 1_000_000) => {
                    record(&self.name, What::Fail { why: "busy".to_owned() });
                    return done(order, Outcome::No, "busy");
                }
                Ok(false) => tokio::time::sleep(POLL).await,
                Err(error) => return self.unknown(order, error),
            }
        };

        let fence = if self.client == Client::Counter { self.server.count(&lock) } else { None };
        // An advisory lock does not expire.
        let (ttl, from) = match self.server {
            Server::Redis(_) => (Some(ttl_ms * 1_000_000), Some(from)),
            Server::Postgres(_) => (None, None),
        };
        record(&self.name, What::Ok { answer: Answer::Granted, fence, ttl, from, until: None, slots: None });
        self.locks.insert(grant, TakenLock { lock, fence, asked, ttl: Duration::from_millis(ttl_ms) });
        done(order, Outcome::Yes, "");
    }

    fn check(&self, order: u64, grant: String) {
        let Some(held) = self.locks.get(&grant).filter(|_| self.client == Client::Monotonic) else {
            return done(order, Outcome::Yes, "it believes so, having nothing to look at");
        };
        let holds = monotonic().duration_since(held.asked) < held.ttl;
        record(&self.name, What::asks(Verb::Check, held.lock.clone(), grant));
        record(&self.name, What::says(if holds { Answer::Held } else { Answer::NotHeld }));
        done(order, holds.into(), "");
    }

    async fn release(&mut self, order: u64, grant: String) {
        let Some(TakenLock { lock, .. }) = self.locks.remove(&grant) else {
            return done(order, Outcome::Failed, "never held");
        };
        record(&self.name, What::asks(Verb::Release, lock.clone(), grant));
        match self.server.release(&lock).await {
            Ok(released) => {
                record(&self.name, What::says(if released { Answer::Released } else { Answer::AlreadyExpired }));
                done(order, released.into(), "");
            }
            Err(error) => self.unknown(order, error),
        }
    }

    fn fence(&self, grant: &str) -> Option<u64> {
        self.locks.get(grant).and_then(|held| held.fence)
    }

    fn unknown(&self, order: u64, why: String) {
        record(&self.name, What::Unknown { why: why.clone() });
        done(order, Outcome::Failed, why);
    }
}

enum Server {
    Redis(SocketAddr),
    Postgres(tokio_postgres::Client),
}

impl Server {
    /// Tries once. `false` if another client holds the lock.
    async fn acquire(&self, lock: &str, owner: &str, ttl_ms: u64) -> Result<bool, String> {
        match self {
            Server::Redis(server) => {
                let reply = exchange(*server, &["SET", lock, owner, "NX", "PX", &ttl_ms.to_string()]);
                reply.map(|reply| reply.starts_with('+')).map_err(|error| error.to_string())
            }
            Server::Postgres(server) => ask(server, "pg_try_advisory_lock", lock).await,
        }
    }

    /// `false` if there was no lock to release.
    async fn release(&self, lock: &str) -> Result<bool, String> {
        match self {
            Server::Redis(server) => {
                exchange(*server, &["DEL", lock]).map(|reply| reply == ":1").map_err(|error| error.to_string())
            }
            Server::Postgres(server) => ask(server, "pg_advisory_unlock", lock).await,
        }
    }

    /// The next fence of this lock, if the server counts and replies.
    fn count(&self, lock: &str) -> Option<u64> {
        let Server::Redis(server) = self else { return None };
        exchange(*server, &["INCR", &format!("{lock}:fence")]).ok()?.strip_prefix(':')?.parse().ok()
    }
}

#[allow(clippy::disallowed_methods)] // the mistake that is to be seen: T2
fn monotonic() -> Instant {
    Instant::now()
}

/// Sends one command to Redis on a connection of its own. Returns the first line of the reply.
fn exchange(server: SocketAddr, words: &[&str]) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let body: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    stream.write_all(format!("*{}\r\n{body}", words.len()).as_bytes())?;
    let mut reply = String::new();
    Lines::new(stream).read_line(&mut reply)?;
    Ok(reply.trim_end().to_owned())
}

/// Calls a function of PostgreSQL by the simple protocol, as a pooler in transaction mode needs it.
async fn ask(server: &tokio_postgres::Client, function: &str, lock: &str) -> Result<bool, String> {
    let lock = lock.replace('\'', "''");
    let answer = server.simple_query(&format!("SELECT {function}(hashtext('{lock}'))")).await;
    let answer = answer.map_err(|error| error.to_string())?;
    Ok(answer.iter().any(|message| matches!(message, SimpleQueryMessage::Row(row) if row.get(0) == Some("t"))))
}
