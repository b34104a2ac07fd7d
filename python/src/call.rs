//! Calls to a store, which Python waits for in a thread or awaits on an event loop.
//!
//! A [`Call`] is a future whose output is a [`Reply`]: a closure that builds the Python value later, on a thread that
//! has the GIL. A thread blocks in [`Call::wait`], whereas an event loop starts its calls through a [`Mailbox`].

use std::{
    future::Future,
    io::{Read, Write},
    panic::resume_unwind,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    thread::{self, ThreadId},
    time::Duration,
};

use fencepost::{Error, blocking};
use pyo3::{IntoPyObjectExt, exceptions::PyRuntimeError, prelude::*};
use tokio::{runtime::Handle, task::JoinHandle, time::timeout};

use crate::{errors, forks::Own, locked, os};

/// How soon a thread that waits handles a signal, for instance Ctrl-C.
const SIGNAL_DELAY: Duration = Duration::from_millis(50);

/// Makes a result or an exception, with the GIL.
pub(crate) type Reply = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// A call that has not begun. `wait` or `Mailbox.start` runs it, once.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Call {
    work: Own<Mutex<Option<Work>>>,
    finishes: bool,
}

type Work = Pin<Box<dyn Future<Output = Reply> + Send>>;

impl Call {
    pub(crate) fn new<T>(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self
    where
        T: for<'py> IntoPyObjectExt<'py> + Send + 'static,
    {
        Self::translated(work, |py, value| value.into_py_any(py))
    }

    /// A call whose result `translate` turns into a Python value.
    pub(crate) fn translated<T: Send + 'static>(
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
        translate: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> Self {
        let work = async move {
            let result = work.await;
            Box::new(move |py: Python<'_>| match result {
                Ok(value) => translate(py, value),
                Err(error) => Err(errors::raised(py, &error)),
            }) as Reply
        };
        Self { work: Own::new(Mutex::new(Some(Box::pin(work)))), finishes: false }
    }

    /// The same call, but nobody can cancel it once it runs: a release that stopped halfway would keep its lock.
    pub(crate) fn finishing(self) -> Self {
        Self { finishes: true, ..self }
    }

    fn take(&self) -> PyResult<Work> {
        let taken = self.work.get().and_then(|work| locked(work).take());
        taken.ok_or_else(|| PyRuntimeError::new_err("this call has run already"))
    }
}

#[pymethods]
impl Call {
    /// Blocks this thread until the reply arrives, without the GIL. A signal's handler runs meanwhile; if it raises,
    /// the call is cancelled.
    fn wait(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let mut work = self.take()?;
        // Most calls end in this time. A longer one moves to the runtime, which must confirm an offered lock even if
        // other threads keep the GIL.
        let begun = detached(py, || match blocking::wait(async { timeout(SIGNAL_DELAY, &mut work).await })? {
            Ok(reply) => Ok(Progress::Replied(reply)),
            Err(_) => blocking::spawn(work).map(|handle| Progress::Running(Task { handle, finishes: self.finishes })),
        })?;

        let mut task = match begun.map_err(|error| errors::raised(py, &error))? {
            Progress::Replied(reply) => return delivered(py, reply),
            Progress::Running(task) => task,
        };

        let pause = if is_main_thread(py)? { SIGNAL_DELAY } else { Duration::MAX };
        loop {
            py.check_signals()?;
            let done = detached(py, || blocking::wait(async { timeout(pause, &mut task.handle).await }))?;
            match done.map_err(|error| errors::raised(py, &error))? {
                Ok(Ok(reply)) => return delivered(py, reply),
                Ok(Err(ended)) => return Err(PyRuntimeError::new_err(format!("the call ended early: {ended}"))),
                Err(_timed_out) => {}
            }
        }
    }
}

/// How far a call has got after its first [`SIGNAL_DELAY`].
enum Progress {
    Replied(Reply),
    Running(Task<Reply>),
}

/// Runs a step that enters the runtime, without the GIL.
///
/// uWSGI ends Python from a handler of C's `exit`, which has already destroyed this thread's thread-local values. Tokio
/// panics without them, so the step then runs on a new thread.
fn detached<T: Send>(py: Python<'_>, step: impl FnOnce() -> T + Send) -> PyResult<T> {
    py.detach(|| {
        if !Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
            return Ok(step());
        }
        thread::scope(|scope| {
            let stand_in = thread::Builder::new().spawn_scoped(scope, step)?;
            Ok(stand_in.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    })
}

/// From here on, only this thread gets replies. The others are daemons that Python is about to stop.
pub(crate) fn process_ends() {
    ENDING_THREAD.get_or_init(|| thread::current().id());
}

static ENDING_THREAD: OnceLock<ThreadId> = OnceLock::new();

/// Translates a reply for the thread that waited for it.
fn delivered(py: Python<'_>, reply: Reply) -> PyResult<Py<PyAny>> {
    if ENDING_THREAD.get().is_some_and(|ending| *ending != thread::current().id()) {
        py.detach(|| {
            loop {
                thread::park();
            }
        });
    }
    reply(py)
}

/// Python handles signals in its main thread only.
fn is_main_thread(py: Python<'_>) -> PyResult<bool> {
    let threading = py.import("threading")?;
    // gevent and eventlet make `current_thread` a greenlet.
    let is_first = py.import("fencepost._os")?.call_method0("is_first_thread")?.is_truthy()?;
    Ok(is_first || threading.call_method0("current_thread")?.is(&threading.call_method0("main_thread")?))
}

/// A task of the runtime. Dropping it cancels it, unless the call must finish.
struct Task<T> {
    handle: JoinHandle<T>,
    finishes: bool,
}

impl<T> Task<T> {
    fn cancel(&self) {
        if !self.finishes {
            self.handle.abort();
        }
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// The replies for one event loop. Its descriptor becomes readable when one has arrived.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Mailbox {
    /// The runtime's end, and the socket that the event loop watches. The child of a fork must not even close these,
    /// because a daemon closes all descriptors that it inherits, and may have reused their numbers.
    ends: Own<(Arc<Arrived>, os::Socket)>,
    last: AtomicU64,
}

struct Arrived {
    replies: Mutex<Vec<(u64, Reply)>>,
    writer: os::Socket,
}

/// A call that runs.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Ticket {
    #[pyo3(get)]
    number: u64,
    task: Own<Task<()>>,
}

#[pymethods]
impl Ticket {
    /// Cancels the call, unless it has ended.
    fn cancel(&self) {
        if let Some(task) = self.task.get() {
            task.cancel();
        }
    }
}

impl Arrived {
    fn replies(&self) -> MutexGuard<'_, Vec<(u64, Reply)>> {
        locked(&self.replies)
    }

    fn put(&self, number: u64, reply: Reply) {
        let mut replies = self.replies();
        replies.push((number, reply));
        if replies.len() == 1 {
            // It fails only if the buffer is full, and then the loop wakes anyway.
            let _ = (&self.writer).write(&[1]);
        }
    }
}

impl Mailbox {
    fn ends(&self) -> PyResult<&(Arc<Arrived>, os::Socket)> {
        self.ends.get().ok_or_else(|| PyRuntimeError::new_err("this event loop belongs to the parent process"))
    }
}

#[pymethods]
impl Mailbox {
    #[new]
    fn new() -> PyResult<Self> {
        let (writer, reader) = os::socket_pair()?;
        writer.set_nonblocking(true)?;
        reader.set_nonblocking(true)?;
        let arrived = Arc::new(Arrived { replies: Mutex::default(), writer });
        Ok(Self { ends: Own::new((arrived, reader)), last: AtomicU64::new(0) })
    }

    fn fileno(&self) -> PyResult<os::RawSocket> {
        self.ends().map(|(_, reader)| os::fileno(reader))
    }

    /// Runs `call`. Returns a `Ticket`, or the result itself if the call did not have to wait.
    fn start(&self, py: Python<'_>, call: &Call) -> PyResult<Py<PyAny>> {
        let (arrived, _) = self.ends()?;
        let mut work = call.take()?;
        let runtime = blocking::handle().map_err(|error| errors::raised(py, &error))?;
        let now = detached(py, || {
            let _inside = runtime.enter();
            work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        })?;
        if let Poll::Ready(reply) = now {
            return reply(py);
        }
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        let arrived = arrived.clone();
        let task = blocking::spawn(async move { arrived.put(number, work.await) });
        let handle = task.map_err(|error| errors::raised(py, &error))?;
        Ticket { number, task: Own::new(Task { handle, finishes: call.finishes }) }.into_py_any(py)
    }

    /// Returns the replies that have arrived: for each call its number, whether it succeeded, and the result or the
    /// exception.
    fn take(&self, py: Python<'_>) -> PyResult<Vec<(u64, bool, Py<PyAny>)>> {
        let (arrived, reader) = self.ends()?;
        let _ = (&*reader).read(&mut [0; 64]);
        let replies = std::mem::take(&mut *arrived.replies());
        let translated = replies.into_iter().map(|(number, reply)| match reply(py) {
            Ok(value) => (number, true, value),
            Err(error) => (number, false, error.into_value(py).into_any()),
        });
        Ok(translated.collect())
    }
}
