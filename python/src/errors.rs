//! Errors as Python exceptions. Their classes are in `fencepost/errors.py`.

use fencepost::{
    Error, ErrorKind,
    claim::Contention,
    error::{Applied, Retry},
    once::Refusal,
};
use pyo3::{prelude::*, sync::PyOnceLock, types::PyDict};
use serde::Serialize;

fn exception<'py>(py: Python<'py>, class: &str, message: String, facts: &Bound<'py, PyDict>) -> PyResult<PyErr> {
    static CLASSES: PyOnceLock<Py<PyModule>> = PyOnceLock::new();
    let classes = CLASSES.get_or_try_init(py, || py.import("fencepost.errors").map(Bound::unbind))?;
    Ok(PyErr::from_value(classes.bind(py).getattr(class)?.call((message,), Some(facts))?))
}

pub(crate) fn raised(py: Python<'_>, error: &Error) -> PyErr {
    let class = match error.kind() {
        ErrorKind::InvalidInput => "Invalid",
        ErrorKind::Unavailable | ErrorKind::LateGrant => "Unavailable",
        ErrorKind::PermissionDenied => "Denied",
        ErrorKind::Unsupported => "Unsupported",
        ErrorKind::Lost(_) => "Lost",
        _ => "Error",
    };
    let applied = match error.applied() {
        Applied::No => Some(false),
        Applied::Yes => Some(true),
        Applied::Unknown => None,
    };
    let facts = PyDict::new(py);
    let filled = facts
        .set_item("lock", error.lock().map(|lock| lock.as_str()))
        .and_then(|()| facts.set_item("applied", applied))
        .and_then(|()| facts.set_item("retry", error.retry() == Retry::Later));
    filled.and_then(|()| exception(py, class, error.to_string(), &facts)).unwrap_or_else(|failed| failed)
}

pub(crate) fn invalid(py: Python<'_>, said: String) -> PyErr {
    exception(py, "Invalid", said, &PyDict::new(py)).unwrap_or_else(|failed| failed)
}

/// The lock `name` is held by another client.
pub(crate) fn busy(py: Python<'_>, name: &str, busy: &Contention) -> PyErr {
    let facts = PyDict::new(py);
    let name = busy.lock.as_ref().map_or(name, |lock| lock.as_str());
    let said = match &busy.holder {
        Some(holder) => format!("{name} is held by {}", holder.claimant),
        None => format!("{name} is held by another client, or kept for a waiter"),
    };
    let filled = facts
        .set_item("holder", json(&busy.holder))
        .and_then(|()| facts.set_item("lock", name))
        .and_then(|()| facts.set_item("ahead", busy.ahead));
    filled.and_then(|()| exception(py, "Busy", said, &facts)).unwrap_or_else(|failed| failed)
}

/// What the library says about a lock, for `fencepost/states.py`.
pub(crate) fn json(said: &impl Serialize) -> String {
    // Its types have nothing that JSON lacks.
    serde_json::to_string(said).unwrap_or_else(|_| "null".to_owned())
}

/// The parent process holds the lease, and this child does not.
pub(crate) fn lost_by_fork(py: Python<'_>) -> PyErr {
    let said = "the parent process holds this lock, and this process is a child of it; take the lock here too";
    exception(py, "Lost", said.to_owned(), &PyDict::new(py)).unwrap_or_else(|failed| failed)
}

/// Work that is done once is not done now, and has no result.
pub(crate) fn refused(py: Python<'_>, key: &str, refusal: &Refusal) -> PyErr {
    let class = match refusal {
        Refusal::InProgress(busy) => return self::busy(py, key, busy),
        Refusal::OtherPayload => "Invalid",
        Refusal::ResultNotKept { .. } => "Error",
    };
    let facts = PyDict::new(py);
    let filled = facts.set_item("lock", key);
    filled.and_then(|()| exception(py, class, refusal.to_string(), &facts)).unwrap_or_else(|failed| failed)
}
