//! The error of the laboratory.

/// Why a scenario ended early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// A server or a package is missing.
    #[error("{0}")]
    Missing(String),
    /// A fault could not be made.
    #[error("the fault could not be made: {0}")]
    NotInstalled(String),
    /// A fault was made, but had no effect.
    #[error("the fault changed nothing: {0}")]
    Ineffective(String),
    /// The laboratory failed.
    #[error("{0}")]
    Failed(String),
}

impl From<std::io::Error> for Stop {
    fn from(error: std::io::Error) -> Self {
        Stop::Failed(error.to_string())
    }
}

pub(crate) fn failed(error: impl std::fmt::Display) -> Stop {
    Stop::Failed(error.to_string())
}

/// Runs blocking work on a thread of its own. A panic becomes [`Stop::Failed`].
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Stop> + Send + 'static,
) -> Result<T, Stop> {
    match tokio::task::spawn_blocking(work).await {
        Ok(outcome) => outcome,
        Err(error) => Err(Stop::Failed(panicked(error))),
    }
}

/// The message of a task that panicked.
pub(crate) fn panicked(error: tokio::task::JoinError) -> String {
    match error.try_into_panic() {
        Ok(panic) => match (panic.downcast_ref::<String>(), panic.downcast_ref::<&str>()) {
            (Some(message), _) => message.clone(),
            (None, Some(message)) => (*message).to_owned(),
            (None, None) => "a panic without words".to_owned(),
        },
        Err(error) => error.to_string(),
    }
}
