//! Errors as Python exceptions. Their classes are in `fencepost/errors.py`.

use fencepost::{
    Error, ErrorKind,
    claim::Contention,
    error::{Applied, Retry},
    once::Refusal,
};
use pyo3::{prelude::*, sync::PyOnceLock, types::PyDict};
use serde::Serialize;

/// The text without the passwords of its URLs, for what Python formats itself.
#[pyfunction]
pub(crate) fn masked(text: &str) -> String {
    fencepost_core::secret::masked(text).into_owned()
}

/// Makes an exception with the attributes that `fill` sets. If that fails, returns the exception of that failure.
fn exception(
    py: Python<'_>,
    class: &str,
    message: String,
    fill: impl FnOnce(&Bound<'_, PyDict>) -> PyResult<()>,
) -> PyErr {
    let attributes = PyDict::new(py);
    let made = fill(&attributes).and_then(|()| classes(py)?.getattr(class)?.call((message,), Some(&attributes)));
    made.map_or_else(|failed| failed, PyErr::from_value)
}

/// The module with the exception classes.
///
/// Each sub-interpreter has its own, and its `except` matches no others, so this imports it every time. The first one
/// serves only while Python shuts down, when a `__del__` can no longer import anything.
fn classes(py: Python<'_>) -> PyResult<Bound<'_, PyModule>> {
    static FIRST: PyOnceLock<Py<PyModule>> = PyOnceLock::new();
    match py.import("fencepost.errors") {
        Ok(module) => {
            FIRST.get_or_init(py, || module.clone().unbind());
            Ok(module)
        }
        Err(error) => FIRST.get(py).map(|first| first.bind(py).clone()).ok_or(error),
    }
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
    let raised = exception(py, class, error.to_string(), |attributes| {
        attributes.set_item("lock", error.lock().map(|lock| lock.as_str()))?;
        attributes.set_item("applied", applied)?;
        attributes.set_item("retry", error.retry() == Retry::Later)
    });
    if error.kind() == ErrorKind::Closed {
        let _ = raised.value(py).setattr("_is_of_closed_client", true); // this kind has no class of its own
    }
    raised
}

pub(crate) fn invalid(py: Python<'_>, message: String) -> PyErr {
    exception(py, "Invalid", message, |_| Ok(()))
}

pub(crate) fn stale(py: Python<'_>, message: String) -> PyErr {
    exception(py, "Stale", message, |_| Ok(()))
}

/// The lock `name` is held by another client.
pub(crate) fn busy(py: Python<'_>, name: &str, busy: &Contention) -> PyErr {
    let name = busy.lock.as_ref().map_or(name, |lock| lock.as_str());
    let message = match &busy.holder {
        Some(holder) => format!("{name} is held by {}", holder.claimant),
        None => format!("{name} is held by another client, or kept for a waiter"),
    };
    exception(py, "Busy", message, |attributes| {
        attributes.set_item("holder", json(&busy.holder))?;
        attributes.set_item("lock", name)?;
        attributes.set_item("ahead", busy.ahead)
    })
}

/// A value of the library as JSON, such as the state of a lock for `fencepost/states.py`.
pub(crate) fn json(value: &impl Serialize) -> String {
    // Its types have nothing that JSON lacks.
    serde_json::to_string(value).unwrap_or_else(|_| "null".to_owned())
}

/// The parent process holds the lease, and this child does not.
pub(crate) fn lost_by_fork(py: Python<'_>) -> PyErr {
    let message = "the parent process holds this lock, and this process is a child of it; take the lock here too";
    exception(py, "Lost", message.to_owned(), |_| Ok(()))
}

/// The exception for a call of `once` that neither runs the work nor gets a result.
pub(crate) fn refused(py: Python<'_>, key: &str, refusal: &Refusal) -> PyErr {
    let class = match refusal {
        Refusal::InProgress(busy) => return self::busy(py, key, busy),
        Refusal::OtherPayload => "Invalid",
        Refusal::ResultNotKept { .. } => "NoResult",
    };
    let raised = exception(py, class, refusal.to_string(), |attributes| attributes.set_item("lock", key));
    if matches!(refusal, Refusal::OtherPayload) {
        let _ = raised.value(py).setattr("key_reused", true); // an exception accepts any attribute
    }
    raised
}
