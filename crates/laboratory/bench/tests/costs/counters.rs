//! Counts system calls, round trips and bytes.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
};

use fencepost_servers::KilledOnDrop;
use tempfile::NamedTempFile;

/// Counts system calls with `strace`, which logs each call before it takes effect.
pub(crate) struct SystemCalls {
    _strace: KilledOnDrop,
    log: NamedTempFile,
}

impl SystemCalls {
    pub(crate) fn of_this_thread() -> Self {
        // How often a thread sleeps, and in how many pieces a reply arrives, depends on the load. Reading the clock and
        // drawing random bytes are system calls only on some machines. The last two are those of `count`.
        const COUNTED: &str = "trace=!/^epoll_p?wait,futex,recvfrom,%memory,clock_gettime,getrandom,/^clone,%signal";
        let thread = fs::read_link("/proc/thread-self").unwrap();
        Self::trace(&["-e", COUNTED, "-p", thread.file_name().unwrap().to_str().unwrap()])
    }

    /// Counts `fsync` and its relatives in all threads of a process, and in the children that it starts from now on.
    pub(crate) fn flushes_of(process: u32) -> Self {
        Self::trace(&["-e", "trace=/sync", "-f", "-p", &process.to_string()])
    }

    fn trace(options: &[&str]) -> Self {
        let log = NamedTempFile::new().unwrap();
        let mut strace = Command::new("strace");
        strace.args(["-e", "raw=all", "-e", "signal=none", "-o"]).arg(log.path());
        let mut strace = strace.args(options).stderr(Stdio::piped()).spawn().unwrap();
        let mut message = String::new();
        BufReader::new(strace.stderr.as_mut().unwrap()).read_line(&mut message).unwrap();
        assert!(message.contains("attached"), "{message}");
        Self { _strace: KilledOnDrop(strace), log }
    }

    /// Another thread reads the file, since each read of this one would add a line.
    pub(crate) fn count(&self) -> u64 {
        // The other lines report the end of a thread, or of a call that another thread's line has interrupted.
        let is_call = |line: &&str| !line.contains("+++") && !line.contains("resumed>");
        let calls = || fs::read_to_string(&self.log).unwrap().lines().filter(is_call).count() as u64;
        thread::scope(|scope| scope.spawn(calls).join().unwrap())
    }
}

/// Passes on what clients send to a server, and counts it.
#[derive(Clone, Default)]
pub(crate) struct Counter {
    pub(crate) round_trips: Arc<AtomicU64>,
    pub(crate) bytes: Arc<AtomicU64>,
    pub(crate) reply_bytes: Arc<AtomicU64>,
    answered: Arc<AtomicBool>,
}

impl Counter {
    /// Returns a URL that leads to the server through this counter.
    pub(crate) fn url(&self, url: &str, server: SocketAddr) -> String {
        assert!(url.contains(&server.to_string()), "{url}");
        url.replace(&server.to_string(), &self.clone().before(server).to_string())
    }

    fn before(self, server: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            for client in listener.incoming().map(Result::unwrap) {
                let server = TcpStream::connect(server).unwrap();
                let requests = self.clone();
                let answers = self.clone();
                pass(&client, &server, move |length| {
                    requests.bytes.fetch_add(length, Relaxed);
                    // Several writes in a row are one request.
                    requests.round_trips.fetch_add(u64::from(requests.answered.swap(false, Relaxed)), Relaxed);
                });
                pass(&server, &client, move |length| {
                    answers.reply_bytes.fetch_add(length, Relaxed);
                    answers.answered.store(true, Relaxed);
                });
            }
        });
        address
    }
}

fn pass(from: &TcpStream, to: &TcpStream, count: impl Fn(u64) + Send + 'static) {
    let mut from = from.try_clone().unwrap();
    let mut to = to.try_clone().unwrap();
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 16 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            count(length as u64);
            if to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
    });
}
