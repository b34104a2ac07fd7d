//! The resource that the lock protects: a number with a version, behind a socket. It records what it accepts and
//! rejects, in order.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use fencepost_core::mutex::Mutex;
use fencepost_workload::resource::{Answer, Request, State};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use crate::recorder::Recorder;

/// Its name in the history.
pub(crate) const NAME: &str = "resource";

/// The resource. It ends when dropped.
#[derive(Debug)]
pub(crate) struct Resource {
    pub(crate) address: SocketAddr,
    accepting: JoinHandle<()>,
}

impl Resource {
    pub(crate) async fn start(recorder: Recorder, ip: Ipv4Addr) -> std::io::Result<Self> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let address = listener.local_addr()?;
        let state = Arc::new(Mutex::new(State::default()));
        let accepting = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, state.clone(), recorder.clone()));
            }
        });
        Ok(Self { address, accepting })
    }
}

impl Drop for Resource {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn serve(stream: TcpStream, state: Arc<Mutex<State>>, recorder: Recorder) -> Option<()> {
    let (read, mut write) = stream.into_split();
    let line = BufReader::new(read).lines().next_line().await.ok()??;
    let request: Request = serde_json::from_str(&line).ok()?;
    let answer = step(&state, &recorder, request);
    let mut line = serde_json::to_vec(&answer).ok()?;
    line.push(b'\n');
    write.write_all(&line).await.ok()
}

/// Records the step under the mutex, so that the history has the steps in their order.
fn step(state: &Mutex<State>, recorder: &Recorder, request: Request) -> Answer {
    let mut state = state.lock();
    let (answer, what) = state.apply(request);
    recorder.record(NAME, what);
    answer
}

/// Sends a request to the resource, or to the relay in front of it, at `address`.
pub(crate) async fn ask(address: SocketAddr, request: &Request) -> std::io::Result<Answer> {
    let (read, mut write) = TcpStream::connect(address).await?.into_split();
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    write.write_all(&line).await?;
    let answer = BufReader::new(read).lines().next_line().await?;
    Ok(serde_json::from_str(&answer.ok_or(std::io::ErrorKind::UnexpectedEof)?)?)
}
