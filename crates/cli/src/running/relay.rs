//! Passes a command's output on to this program's own, and keeps the end of its stderr.
//!
//! # Design
//!
//! **A thread copies the output.** A slow reader then holds up the command, and never a renewal.

use std::{
    collections::VecDeque,
    io::{self, PipeReader, PipeWriter, Read},
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};

use fencepost::clock::{self, BootClock};
use fencepost_core::mutex::Mutex;
use rustix::{
    event::{PollFd, PollFlags, poll},
    pipe::PIPE_BUF,
};
use tokio::sync::watch;

use crate::output::stdout;

/// More than the record of a run takes.
const KEPT_BYTES: usize = 8 * 1024;
/// The most bytes of a line after the prefix. A longer one is split, so that a command cannot fill the memory.
const MAX_LINE: usize = 64 * 1024;
/// How long the record of a run waits for a slow reader.
const LAST_LINES_WITHIN: Duration = Duration::from_secs(1);

pub(crate) struct Relay {
    /// Closing it tells the thread that the command has ended. The guardian keeps the command's pipes open.
    running: Option<PipeWriter>,
    /// Closes when the thread has ended.
    copying: watch::Receiver<()>,
    last_errors: Arc<Mutex<VecDeque<u8>>>,
}

/// One stream of the command.
struct Stream {
    pipe: PipeReader,
    is_stderr: bool,
    /// The start of a line whose end has not come.
    unfinished: Vec<u8>,
    last_errors: Arc<Mutex<VecDeque<u8>>>,
}

impl Relay {
    /// Begins to copy. With a `prefix`, it copies whole lines, and writes the prefix before each.
    pub(crate) fn start(stdout: Option<PipeReader>, stderr: PipeReader, prefix: Option<String>) -> io::Result<Self> {
        let last_errors = Arc::<Mutex<VecDeque<u8>>>::default();
        let stream =
            |pipe, is_stderr| Stream { pipe, is_stderr, unfinished: Vec::new(), last_errors: last_errors.clone() };
        let streams = stdout.map(|pipe| stream(pipe, false)).into_iter().chain([stream(stderr, true)]).collect();
        let (ended, running) = io::pipe()?;
        let (is_copying, copying) = watch::channel(());
        std::thread::Builder::new().spawn(move || {
            copy(streams, &ended, prefix.as_deref());
            drop(is_copying);
        })?;
        Ok(Self { running: Some(running), copying, last_errors })
    }

    /// The end of the command's stderr. Call it after the command has ended.
    pub(crate) async fn last_errors(&mut self) -> String {
        clock::within(&BootClock, LAST_LINES_WITHIN, self.flush()).await;
        self.errors_so_far()
    }

    /// The end of the command's stderr, as far as the thread has read it.
    pub(crate) fn errors_so_far(&self) -> String {
        String::from_utf8_lossy(self.last_errors.lock().make_contiguous()).into_owned()
    }

    /// Completes when the reader has all output. Call it after the command has ended. Cancel safe.
    pub(crate) async fn flush(&mut self) {
        self.running = None;
        let _ = self.copying.changed().await;
    }
}

fn copy(mut streams: Vec<Stream>, ended: &PipeReader, prefix: Option<&str>) {
    let mut open = vec![true; streams.len()];
    loop {
        let watched = streams.iter().zip(&open).map(|(stream, is_open)| if *is_open { &stream.pipe } else { ended });
        let mut watched: Vec<_> = watched.chain([ended]).map(|pipe| PollFd::new(pipe, PollFlags::IN)).collect();
        let _ = poll(&mut watched, None); // after an error, nothing is ready
        let mut ready: Vec<_> = watched.iter().map(|pipe| !pipe.revents().is_empty()).collect();
        if ready.pop() == Some(true) {
            break;
        }
        for place in (0..streams.len()).filter(|place| ready[*place]) {
            open[place] = open[place] && streams[place].copy_available(prefix);
        }
    }

    for mut stream in streams {
        stream.copy_available(prefix);
        if let Some(prefix) = prefix.filter(|_| !stream.unfinished.is_empty()) {
            stream.write_lines(prefix, b"\n");
        }
    }
}

impl Stream {
    /// Copies what the pipe has now. Returns `false` if it had nothing.
    fn copy_available(&mut self, prefix: Option<&str>) -> bool {
        let mut bytes = vec![0; rustix::io::ioctl_fionread(&self.pipe).unwrap_or(0) as usize];
        if bytes.is_empty() || self.pipe.read_exact(&mut bytes).is_err() {
            return false;
        }
        if self.is_stderr {
            let mut kept = self.last_errors.lock();
            kept.extend(&bytes);
            let excess = kept.len().saturating_sub(KEPT_BYTES);
            kept.drain(..excess);
        }
        match prefix {
            Some(prefix) => self.write_lines(prefix, &bytes),
            None => self.write(&bytes),
        }
        true
    }

    /// A pipe takes a write of up to [`PIPE_BUF`] bytes as a whole, so the lines of two jobs do not mix.
    fn write_lines(&mut self, prefix: &str, bytes: &[u8]) {
        let mut batch = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished.extend(part);
            if !part.ends_with(b"\n") {
                if self.unfinished.len() < MAX_LINE {
                    break;
                }
                self.unfinished.push(b'\n');
            }
            if batch.len() + prefix.len() + self.unfinished.len() > PIPE_BUF {
                self.write(&std::mem::take(&mut batch));
            }
            batch.extend(prefix.as_bytes());
            batch.append(&mut self.unfinished);
        }
        self.write(&batch);
    }

    /// Takes no lock of the standard library, for which this program's own messages would wait. The command goes on if
    /// nobody takes its output.
    fn write(&self, bytes: &[u8]) {
        let _ = if self.is_stderr {
            stdout::write_to(io::stderr().as_fd(), bytes)
        } else {
            stdout::write_to(io::stdout().as_fd(), bytes)
        };
    }
}
