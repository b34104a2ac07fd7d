//! Real servers, instances of the shop as processes, and the means to stop a request at a chosen step.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::{
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    thread,
    time::Duration,
};

use axum::{Router, extract::State, http::HeaderMap, routing::post};
use fencepost::{LockName, Locks};
use fencepost_servers::{KilledOnDrop, PostgresServer, RedisServer, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    sync::{
        Mutex,
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        oneshot,
    },
    task::JoinHandle,
    time::timeout,
};

/// This limit only catches a hang.
const LIMIT: Duration = Duration::from_secs(60);

pub struct Cluster {
    pub postgres: PostgresServer,
    redis: RedisServer,
    provider_url: String,
    charges: Mutex<UnboundedReceiver<Charge>>,
}

/// A request to the provider, which does not deduplicate. The test sends the receipt.
pub struct Charge {
    pub key: String,
    pub receipt: oneshot::Sender<String>,
}

impl Cluster {
    pub async fn start() -> Self {
        let (sender, charges) = unbounded_channel();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider_url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, Router::new().route("/", post(charge)).with_state(sender)).into_future());

        Self { postgres: PostgresServer::start(), redis: RedisServer::start(), provider_url, charges: charges.into() }
    }

    pub fn start_instance(&self) -> Instance {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tickets"));
        command.env_clear().stdout(Stdio::piped()).envs([
            ("LISTEN", "127.0.0.1:0"),
            ("DATABASE_URL", &self.postgres.url("postgres")),
            ("FENCEPOST_STORE", &format!("{}?fence=clock", self.redis.url())),
            ("REDIS_URL", &self.redis.url()),
            ("PROVIDER_URL", &self.provider_url),
            ("REPORT_SCHEDULE", "* * * * * *"),
        ]);
        let mut process = KilledOnDrop(command.spawn().unwrap());

        let log = BufReader::new(process.0.stdout.take().unwrap());
        let (sender, address) = mpsc::channel();
        thread::spawn(move || {
            for line in log.lines().map_while(Result::ok) {
                println!("{line}");
                if let Some((_, address)) = line.split_once("listening on http://") {
                    sender.send(address.to_owned()).unwrap();
                }
            }
        });

        let client = reqwest::Client::builder().no_proxy().timeout(LIMIT).build().unwrap();
        Instance { address: address.recv_timeout(LIMIT).unwrap(), process, client }
    }

    pub async fn next_charge(&self) -> Charge {
        timeout(LIMIT, self.charges.lock().await.recv()).await.unwrap().unwrap()
    }

    /// The result of a request that must not reach the provider.
    pub async fn without_charge(&self, request: Request) -> (u16, String) {
        tokio::select! {
            biased;
            charge = self.next_charge() => panic!("the provider has charged {} again", charge.key),
            response = request.response() => response,
        }
    }

    /// Waits until an instance queues behind the leader.
    pub async fn wait_for_candidate(&self) {
        let locks = Locks::open(&self.redis.url()).await.unwrap();
        let election = LockName::new("mailer").unwrap();
        let queued = async {
            while locks.store().inspect(Some(&election)).await.unwrap().iter().all(|lock| lock.waiters.is_empty()) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(LIMIT, queued).await.expect("no instance waits for the lead");
    }

    /// Kills Redis, and starts it without its data.
    pub fn restart_store(&self) {
        self.redis.kill();
        self.redis.forget();
        self.redis.launch();
    }

    pub fn number(&self, query: &str) -> usize {
        self.postgres.value("postgres", query).parse().unwrap()
    }

    pub fn stop_store(&self) {
        self.redis.kill();
    }

    /// Makes the first transaction that fires this trigger wait there, until `open_gate`. The trigger runs for each row
    /// if it begins with `AFTER`. With `BEFORE`, it runs before the statement has locked a row.
    pub fn close_gate(&self, trigger: &str) {
        let (kind, level) = if trigger.starts_with("AFTER") { ("CONSTRAINT", "ROW") } else { ("", "STATEMENT") };
        let gate = format!(
            "CREATE SEQUENCE arrivals;
             CREATE TABLE opened ();
             CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                 IF nextval('arrivals') = 1 THEN
                     WHILE NOT EXISTS (SELECT FROM opened) LOOP PERFORM pg_sleep(0.01); END LOOP;
                 END IF;
                 RETURN NULL;
             END $$;
             CREATE {kind} TRIGGER gate {trigger} FOR EACH {level} EXECUTE FUNCTION gate()"
        );
        self.postgres.sql("postgres", &gate);
    }

    pub fn wait_at_gate(&self) {
        self.postgres.wait_for("SELECT is_called FROM arrivals");
    }

    pub fn open_gate(&self) {
        self.postgres.sql("postgres", "INSERT INTO opened DEFAULT VALUES");
    }
}

async fn charge(State(charges): State<UnboundedSender<Charge>>, headers: HeaderMap) -> String {
    let (receipt, sent) = oneshot::channel();
    charges.send(Charge { key: headers["idempotency-key"].to_str().unwrap().to_owned(), receipt }).unwrap();
    sent.await.unwrap_or_default()
}

pub struct Instance {
    pub address: String,
    process: KilledOnDrop,
    client: reqwest::Client,
}

impl Instance {
    pub fn sell(&self, show: usize, buyer: &str) -> Request {
        static NEXT_KEY: AtomicU64 = AtomicU64::new(0);
        self.order(&NEXT_KEY.fetch_add(1, Relaxed).to_string(), show, buyer)
    }

    pub fn order(&self, key: &str, show: usize, buyer: &str) -> Request {
        Request::send(self.post("sales", json!({ "show": show, "buyer": buyer })).header("idempotency-key", key))
    }

    pub fn transfer(&self, from: usize, to: usize, amount: usize) -> Request {
        Request::send(self.post("transfers", json!({ "from": from, "to": to, "amount": amount })))
    }

    pub fn pay(&self, key: &str) -> Request {
        Request::send(self.post("payments", json!({ "account": 1, "amount": 30 })).header("idempotency-key", key))
    }

    pub fn get(&self, route: &str) -> Request {
        Request::send(self.client.get(format!("http://{}/{route}", self.address)))
    }

    pub async fn wait_for_metric(&self, name: &str, label: &str) {
        let metrics = || self.get("metrics").response();
        let is_counted = |line: &str| line.starts_with(name) && line.contains(label) && !line.ends_with(" 0");
        let counted = async {
            while !metrics().await.1.lines().any(is_counted) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(LIMIT, counted).await.expect(name);
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }

    pub fn wait_for_success(mut self) {
        eventually(|| self.process.0.try_wait().unwrap().is_some());
        assert!(self.process.0.wait().unwrap().success());
    }

    fn post(&self, route: &str, body: Value) -> reqwest::RequestBuilder {
        self.client.post(format!("http://{}/{route}", self.address)).json(&body)
    }
}

/// A request in flight. If you drop it, the client hangs up.
pub struct Request(JoinHandle<(u16, String)>);

impl Request {
    fn send(request: reqwest::RequestBuilder) -> Self {
        Self(tokio::spawn(async {
            let response = request.send().await.unwrap();
            (response.status().as_u16(), response.text().await.unwrap())
        }))
    }

    pub async fn response(mut self) -> (u16, String) {
        (&mut self.0).await.unwrap()
    }

    pub async fn status(self) -> u16 {
        self.response().await.0
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.0.abort();
    }
}
