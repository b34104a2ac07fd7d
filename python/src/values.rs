//! Values that processes share: cells, the leader value, the result of work that is done once. They cross to Python as
//! JSON.

use std::sync::{Arc, Mutex};

use fencepost::{
    Efficiency, Error, ErrorKind, Locks, Wait, blocking,
    cell::{Cell, CompareAndSet},
    election::Observer,
    error::Operation,
    fork::PerProcess,
    once::{Begun, Due, NotKept, Once, OnceGuard},
    patterns::update::Set,
    store::cells::{Expected, Version},
};
use pyo3::{IntoPyObjectExt, prelude::*};
use serde::{Serialize, Serializer, de::DeserializeOwned};
use serde_json::{Value, value::RawValue};
use tokio::sync::oneshot;

use crate::{
    call::Call,
    client::{Client, Options},
    errors::{self, json},
    forks::Own,
    locked,
    spans::Span,
    store::Store,
};

/// Returns the value of a cell as JSON, and its version. Both are `None` if the cell is empty.
#[pyfunction]
pub(crate) fn read_cell(client: &Client, name: String) -> Call {
    let store = client.0.clone();
    Call::new(async move {
        let mut cell: Cell<Value> = store.locks().await?.cell(name)?;
        let found = CompareAndSet::read(&mut cell).await?.map_err(|refusal| invalid(refusal.to_string()))?;
        Ok((found.value.as_ref().map(json), found.seen.version().map(|version| version.0)))
    })
}

/// Writes `value` if the cell still has the version `seen`. Returns whether it had.
#[pyfunction]
pub(crate) fn set_cell(
    client: &Client,
    name: String,
    seen: Option<u64>,
    value: Option<String>,
    ttl: Option<Span>,
) -> Call {
    let store = client.0.clone();
    Call::new(async move {
        let mut cell: Cell<Value> = store.locks().await?.cell(name)?;
        if let Some(Span(ttl)) = ttl {
            cell = cell.expiring(ttl)?;
        }
        let value = value.as_deref().map(parsed).transpose()?;
        let seen = seen.map_or(Expected::Absent, |seen| Expected::Version(Version(seen)));
        Ok(matches!(cell.set(seen, value.as_ref()).await?, Set::Done))
    })
}

/// Returns a `CellTurn` after the updates of this client that have met a conflict earlier.
#[pyfunction]
pub(crate) fn cell_turn(client: &Client, name: String) -> Call {
    let store = client.0.clone();
    Call::new(async move {
        let cell: Cell<Value> = store.locks().await?.cell(name)?;
        let (begin, begun) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let turn = async move {
            // A caller that was cancelled has not seen the store fail.
            if begin.send(()).is_ok() { ended.await } else { Ok(()) }
        };
        blocking::spawn(async move { cell.in_turn(Box::pin(turn)).await })?;
        let _ = begun.await; // without its turn, the update only risks more conflicts
        Ok(CellTurn(Own::new(Mutex::new(Some(end)))))
    })
}

/// Keeps the client's other repeated updates of a cell waiting, until the end of a `with` block.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct CellTurn(Own<Mutex<Option<oneshot::Sender<()>>>>);

#[pymethods]
impl CellTurn {
    fn __enter__(&self) {}

    /// After an exception, the others go at once, since each could wait out the same outage.
    fn __exit__(&self, kind: &Bound<'_, PyAny>, _error: &Bound<'_, PyAny>, _traceback: &Bound<'_, PyAny>) {
        if let Some(end) = self.0.get().and_then(|end| locked(end).take())
            && kind.is_none()
        {
            let _ = end.send(()); // the runtime may have ended
        }
    }
}

#[pyfunction]
pub(crate) fn leaders(client: &Client, election: String) -> Leaders {
    Leaders(Arc::new(Watched { store: client.0.clone(), election, observer: PerProcess::new(Default::default) }))
}

/// Returns a `Work` if the caller has to do it, and otherwise the kept result.
#[pyfunction]
pub(crate) fn once(
    client: &Client,
    key: String,
    payload: Option<Payload>,
    keep_for: Option<Span>,
    again: bool,
    mut options: Options,
) -> Call {
    let store = client.0.clone();
    let name = key.clone();
    let begin = async move {
        let locks = store.locks_within(&mut options.wait).await?;
        let mut once = request(&locks, &key, payload)?.wait(Wait::Forever); // unless the options limit it
        if let Some(Span(span)) = keep_for {
            once = once.keep_for(span);
        }
        if again {
            once = once.again();
        }
        once.with(options.into()).begin::<Box<RawValue>>().await
    };

    Call::translated(begin, move |py, begun| match begun {
        Begun::Ours(guard) => Ok(Py::new(py, Work(Own::new(Mutex::new(Some(guard)))))?.into_any()),
        Begun::Repeated(kept) => Ok(kept.value.get().into_pyobject(py)?.into_any().unbind()),
        Begun::Refused(refusal) => Err(errors::refused(py, &name, &refusal)),
    })
}

/// Returns the result that is kept for `key`, or `None`.
#[pyfunction]
pub(crate) fn kept(client: &Client, key: String, payload: Option<Payload>) -> Call {
    let store = client.0.clone();
    let name = key.clone();
    let read = async move { request(&store.locks().await?, &key, payload)?.kept::<Box<RawValue>>().await };
    Call::translated(read, move |py, kept| {
        let kept = kept.transpose().map_err(|refusal| errors::refused(py, &name, &refusal))?;
        kept.as_ref().map(|kept| kept.value.get()).into_py_any(py)
    })
}

#[derive(FromPyObject)]
pub(crate) enum Payload {
    Json(String),
    Bytes(Vec<u8>),
}

fn request(locks: &Locks<Efficiency>, key: &str, payload: Option<Payload>) -> Result<Once<Efficiency>, Error> {
    match payload {
        Some(Payload::Json(text)) => locks.once(key).fingerprint_json(&parsed::<Box<RawValue>>(&text)?),
        Some(Payload::Bytes(bytes)) => Ok(locks.once(key).fingerprint(bytes)),
        None => Ok(locks.once(key)),
    }
}

/// The bytes that stand for a payload of JSON in every language, or `None` for `null`.
#[pyfunction]
pub(crate) fn payload_bytes(py: Python<'_>, json: &str) -> PyResult<Option<Vec<u8>>> {
    let bytes = parsed::<Box<RawValue>>(json).and_then(|payload| fencepost::once::payload_bytes(&payload));
    bytes.map_err(|error| errors::raised(py, &error))
}

/// Returns a `Turn` if the caller has the turn of this period, and otherwise `None`.
#[pyfunction]
pub(crate) fn once_per(client: &Client, name: String, period: Span) -> Call {
    let (store, Span(period)) = (client.0.clone(), period);
    Call::new(async move {
        Ok(match store.locks().await?.once_per(name, period)?.tick().await?.claim().await? {
            Due::Now(turn) => Some(Turn(Own::new(Mutex::new(Some(turn))))),
            Due::Later { .. } => None,
        })
    })
}

fn parsed<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    serde_json::from_str(text).map_err(|error| invalid(format!("the value is not valid JSON: {error}")))
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidInput, Operation::Update, message).not_applied()
}

/// Watches who leads.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Leaders(Arc<Watched>);

struct Watched {
    store: Arc<Store>,
    election: String,
    observer: PerProcess<tokio::sync::Mutex<Option<Observer>>>,
}

/// After a fork that ran no hook, the observer must be recognised as the parent's before it is dropped.
impl Drop for Watched {
    fn drop(&mut self) {
        crate::forks::notice_fork();
    }
}

#[pymethods]
impl Leaders {
    /// The leader as JSON; `None` if nobody leads. Each call after the first one waits for a change.
    fn next(&self) -> Call {
        let watched = self.0.clone();
        Call::new(async move {
            let mut observer = watched.observer.get().lock().await;
            if observer.is_none() {
                *observer = Some(watched.store.locks().await?.election(&watched.election)?.observe());
            }
            let Some(observer) = &mut *observer else { return Ok(None) };
            Ok(observer.next().await?.as_ref().map(json))
        })
    }
}

/// Work that this process has to do for a key. If it is dropped, the key is free again.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Work(Own<Mutex<Option<Box<OnceGuard<Efficiency>>>>>);

/// A result that JSON cannot hold.
struct Unfit;

impl Serialize for Unfit {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("it is no JSON value"))
    }
}

#[pymethods]
impl Work {
    /// Keeps the result, which is JSON, or `None` if there is no JSON for it. Returns whether another client
    /// has kept its result first, and why later calls will not get this one.
    fn keep(&self, result: Option<String>) -> PyResult<Call> {
        let guard = taken(&self.0)?;
        Ok(Call::new(async move {
            let kept = match result.and_then(|result| RawValue::from_string(result).ok()) {
                Some(result) => guard.keep(&result).await,
                None => guard.keep(&Unfit).await,
            };
            Ok((matches!(kept, Err(NotKept::AnotherWas)), kept.err().map(|why| why.to_string())))
        })
        .finishing())
    }

    /// Raises `Lost` if the lease of the key has ended.
    fn check(&self, py: Python<'_>) -> PyResult<()> {
        let checked = self.0.get().and_then(|own| locked(own).as_ref().map(|guard| guard.lease().check()));
        checked.unwrap_or(Ok(())).map_err(|error| errors::raised(py, &error))
    }

    /// Leaves the key free, since the work failed.
    fn leave(&self) -> PyResult<Call> {
        let guard = taken(&self.0)?;
        Ok(Call::new(async move {
            guard.leave().await;
            Ok(())
        })
        .finishing())
    }
}

/// The turn of a period.
#[pyclass(frozen, module = "fencepost._native")]
pub(crate) struct Turn(Own<Mutex<Option<fencepost::once::Turn>>>);

#[pymethods]
impl Turn {
    fn give_back(&self) -> PyResult<Call> {
        let turn = taken(&self.0)?;
        Ok(Call::new(turn.give_back()).finishing())
    }
}

pub(crate) fn taken<T>(own: &Own<Mutex<Option<T>>>) -> PyResult<T> {
    let taken = own.get().and_then(|own| locked(own).take());
    taken.ok_or_else(|| {
        pyo3::exceptions::PyRuntimeError::new_err("this has ended already, or belongs to another process")
    })
}
