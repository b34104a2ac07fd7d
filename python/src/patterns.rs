//! Rate limits and fenced resources, which work on the user's own files, keys and tables.
//!
//! Files are read and written here. For Redis and PostgreSQL, `fencepost/rates.py` sends the scripts and statements
//! itself, through the user's own connection, and this module only provides their text and their arithmetic.

use std::{io, path::PathBuf};

use fencepost::{
    Fence,
    patterns::{
        bindings,
        fenced::{self, Refused},
        rate::{self, Decision, file::Rates},
    },
};
use pyo3::{IntoPyObjectExt, prelude::*};

use crate::{call::Call, errors, spans::Span};

/// A limit of `count` requests `per` period, plus a burst.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Rate(rate::Rate);

#[pymethods]
impl Rate {
    #[new]
    fn new(py: Python<'_>, count: u32, per: Span, burst: u32) -> PyResult<Self> {
        rate::Rate::new(count, per.0, burst).map(Self).map_err(|error| errors::raised(py, &error))
    }

    /// The time between two evenly spaced requests, and the time that a whole burst is worth, in microseconds.
    #[getter]
    fn micros(&self) -> (i64, i64) {
        bindings::micros(self.0)
    }

    /// Turns a server's reply into the [`fields`] of a decision. For an allowed request, `micros` is the unused part of
    /// the burst, and for a denied one, it is the time to wait.
    fn decide(&self, allowed: bool, micros: i64) -> (bool, u32, f64) {
        fields(bindings::decide(self.0, allowed, micros))
    }

    /// Raises `Invalid` if another rate of this process keeps cancelling this one on `key`.
    fn before_request(&self, py: Python<'_>, key: &str) -> PyResult<()> {
        bindings::before_request(key, self.0).map_err(|shared| errors::invalid(py, shared.to_string()))
    }

    /// Reports that the stored time of `key` lay beyond the burst. Raises `Invalid` if this process is the cause, and
    /// otherwise returns a warning, unless it has been logged already.
    fn after_clamping(&self, py: Python<'_>, key: &str) -> PyResult<Option<String>> {
        bindings::after_clamping(key, self.0).map_err(|shared| errors::invalid(py, shared.to_string()))?;
        Ok(bindings::clamping_warning(self.0))
    }

    /// Decides about so many `requests` at once, by the counters in `directory`.
    fn ask_directory(&self, directory: PathBuf, key: String, requests: u32, cleanup: bool) -> Call {
        let rate = self.0;
        on_files(move || {
            let rates = Rates::open(directory)?;
            let rates = if cleanup { rates } else { rates.without_cleanup() };
            Ok(fields(rates.ask(&key, rate, requests)?))
        })
    }
}

/// The fields of `fencepost.rates.Decision`: whether the request is allowed, how many more would be allowed now, and
/// the seconds until a denied one may be repeated.
fn fields(decision: Decision) -> (bool, u32, f64) {
    match decision {
        Decision::Through { left } => (true, left, 0.0),
        Decision::Denied { retry_in } => (false, 0, retry_in.as_secs_f64()),
    }
}

/// PostgreSQL's statements that create the table, count a request, read a key's backlog, and remove expired keys.
#[pyfunction]
pub(crate) fn rate_statements(table: &str) -> [String; 4] {
    let [create_table, count_request, read_backlog] = bindings::rate_statements(table);
    [create_table, count_request, read_backlog, bindings::rate_cleanup(table)]
}

/// The Redis key that keeps the newest fence of `key`.
#[pyfunction]
pub(crate) fn fence_key(py: Python<'_>, key: &str) -> PyResult<String> {
    bindings::fence_key(key).map_err(|error| errors::invalid(py, error.to_string()))
}

/// A fenced file, as the holder of one fence uses it.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct FencedFile(fenced::FencedFile, Fence);

#[pymethods]
impl FencedFile {
    #[new]
    fn new(py: Python<'_>, path: PathBuf, fence: u64) -> PyResult<Self> {
        let fence = Fence::new(fence).ok_or_else(|| errors::invalid(py, format!("{fence} is no fence")))?;
        Ok(Self(fenced::FencedFile::at(path), fence))
    }

    fn advance(&self) -> Call {
        self.step(fenced::FencedFile::advance)
    }

    fn replace(&self, content: &[u8]) -> Call {
        let content = content.to_vec();
        self.step(move |file, fence| file.replace(fence, &content))
    }

    fn remove(&self) -> Call {
        self.step(fenced::FencedFile::remove)
    }
}

impl FencedFile {
    fn step<T>(&self, step: impl FnOnce(&fenced::FencedFile, Fence) -> Outcome<T> + Send + 'static) -> Call
    where
        T: for<'py> IntoPyObjectExt<'py> + Send + 'static,
    {
        let file = self.0.clone();
        let fence = self.1;
        on_files(move || step(&file, fence))
    }
}

type Outcome<T> = Result<T, Refused<io::Error>>;

/// Runs `work` in another thread, so that a slow disk delays no renewal.
fn on_files<T>(work: impl FnOnce() -> Outcome<T> + Send + 'static) -> Call
where
    T: for<'py> IntoPyObjectExt<'py> + Send + 'static,
{
    let work = async { Ok(tokio::task::spawn_blocking(work).await) };
    Call::translated(work, |py, ended| match ended.map_err(io::Error::from)? {
        Ok(value) => value.into_py_any(py),
        Err(Refused::Failed(error)) => match error.downcast::<bindings::SharedKey>() {
            Ok(shared) => Err(errors::invalid(py, shared.to_string())),
            Err(error) => Err(error.into()),
        },
        Err(stale) => Err(errors::stale(py, stale.to_string())),
    })
}
