//! Two instances of `fencepost serve` with their HTTP clients, as a client of a storm.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use fencepost_history::Holding;
use fencepost_workload::{Fact, TTL, Task, Wanted, nanos};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    net::UnixStream,
    process::Child,
};

use super::front_end::{Client, Role, fencepost};

pub(super) struct Services([Service; 2]);

struct Service {
    socket: PathBuf,
    _process: Child,
}

#[derive(Deserialize)]
struct Grant {
    owner: String,
    fence: Option<u64>,
    #[serde(default)]
    slots: Vec<u32>,
    #[serde(default)]
    remaining_ms: u64,
}

type Body = Lines<BufReader<UnixStream>>;

impl Client for Services {
    const TASKS: usize = 4;
    const REST: u32 = 15;

    async fn take(&self, task: &mut Task, wanted: Wanted) -> io::Result<bool> {
        if task.rng.bool() { self.hold_a_stream(task, wanted).await } else { self.hold_detached(task, wanted).await }
    }
}

impl Services {
    pub(super) async fn start(program: &Path, role: &Role, task: &mut Task) -> io::Result<Self> {
        Ok(Self([Service::start(program, role, task).await?, Service::start(program, role, task).await?]))
    }

    fn draw(&self, task: &mut Task) -> &Service {
        &self.0[task.rng.usize(..self.0.len())]
    }

    async fn hold_a_stream(&self, task: &mut Task, wanted: Wanted) -> io::Result<bool> {
        let query = parameters(wanted).into_iter().map(|(name, value)| format!("{name}={value}").replace('"', ""));
        let action = format!("hold?{}", query.collect::<Vec<_>>().join("&"));
        let asked = task.now();
        let (_, mut events) = self.draw(task).post(wanted.lock, &action, "").await?;

        loop {
            match events.next_line().await?.as_deref() {
                Some("event: held") => break,
                Some(_) => {}
                None => return Ok(false),
            }
        }

        Grant::read(&mut events).await?.report(task, wanted, asked);
        // The manual lets a client work for half of the TTL without a heartbeat.
        prove(task, wanted, asked, TTL / 2);
        let span = task.draw_hold();
        task.sleep(span).await;
        task.report(Fact::Releasing { lock: wanted.lock.to_owned() });
        Ok(true)
    }

    /// Takes a lease through one instance, and renews it through any.
    async fn hold_detached(&self, task: &mut Task, wanted: Wanted) -> io::Result<bool> {
        let lock = || wanted.lock.to_owned();
        let service = self.draw(task);
        let request = Value::from_iter(parameters(wanted)).to_string();
        let asked = task.now();
        let (201, mut body) = service.post(wanted.lock, "take", &request).await? else { return Ok(false) };
        let grant = Grant::read(&mut body).await?;
        grant.report(task, wanted, asked);
        prove(task, wanted, asked, grant.remaining());

        let owner = json!({ "owner": grant.owner }).to_string();
        // Some leases outlast their first TTL by far.
        let (renewals, span) = if task.rng.u8(..16) == 0 { (4, TTL / 3) } else { (1, task.draw_hold() / 2) };
        let renewer = self.draw(task);

        for _ in 0..renewals {
            task.sleep(span).await;
            let sent = task.now();
            match renewer.post(wanted.lock, "renew", &owner).await? {
                (200, mut body) => prove(task, wanted, sent, Grant::read(&mut body).await?.remaining()),
                (410, _) => {
                    task.report(Fact::Lost { lock: lock(), why: "the renewal got status 410".to_owned() });
                    break;
                }
                _ => {}
            }
        }

        task.sleep(span).await;
        task.report(Fact::Releasing { lock: lock() });
        if let (204, _) = service.post(wanted.lock, "release", &owner).await? {
            task.report(Fact::Released { lock: lock() });
        }
        Ok(true)
    }
}

impl Service {
    /// Tries until the store answers, since a client can start during a fault.
    async fn start(program: &Path, role: &Role, task: &mut Task) -> io::Result<Self> {
        loop {
            let socket = role.directory.join(format!("{:x}", task.rng.u64(..)));
            let listen = format!("--listen=unix:{}", socket.display());
            let mut process = fencepost(program, &role.url).args(["serve", &listen]).spawn()?;
            while process.try_wait()?.is_none() {
                task.rest(1).await;
                if UnixStream::connect(&socket).await.is_ok() {
                    return Ok(Self { socket, _process: process });
                }
            }
            task.rest(5).await;
        }
    }

    /// Returns the status and the body. With HTTP/1.0, the body has no chunks and ends with the connection.
    async fn post(&self, lock: &str, action: &str, body: &str) -> io::Result<(u16, Body)> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        let headers = format!("Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        let request = format!("POST /v1/locks/{lock}/{action} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await?;
        let mut lines = BufReader::new(stream).lines();
        let status = lines.next_line().await?.and_then(|line| line.split(' ').nth(1)?.parse().ok());
        while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
        Ok((status.ok_or_else(|| io::Error::other("the service sent no status"))?, lines))
    }
}

impl Grant {
    async fn read(body: &mut Body) -> io::Result<Self> {
        let line = body.next_line().await?.unwrap_or_default();
        Ok(serde_json::from_str(line.trim_start_matches("data: "))?)
    }

    fn remaining(&self) -> Duration {
        Duration::from_millis(self.remaining_ms)
    }

    fn report(&self, task: &Task, Wanted { lock, holding, .. }: Wanted, asked: u64) {
        let slots = self.slots.clone();
        task.report(Fact::Granted { lock: lock.to_owned(), holding, asked, fence: self.fence, slots });
    }
}

/// Reports a lease that counts from before its request, unless it is over.
fn prove(task: &Task, wanted: Wanted, sent: u64, lasts: Duration) {
    let at = task.now();
    let until = sent + nanos(lasts);
    if at < until {
        task.report_at(at, Fact::Held { lock: wanted.lock.to_owned(), until: Some(until) });
    }
}

fn parameters(wanted: Wanted) -> Vec<(&'static str, Value)> {
    let span = |span: Duration| json!(format!("{}ms", span.as_millis()));
    let mut parameters = vec![("ttl", span(TTL)), ("wait", span(wanted.wait))];
    match wanted.holding {
        Holding::Alone => {}
        Holding::Shared => parameters.push(("shared", json!(true))),
        Holding::Permits { count, limit } => parameters.extend([("permits", json!(count)), ("of", json!(limit))]),
    }
    parameters
}
