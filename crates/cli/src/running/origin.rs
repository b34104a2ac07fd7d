//! Describes this process for the records of its jobs, from which the service's page builds the command that runs a job
//! again. Callers name each flag, because the command line as a whole can contain secrets.

use std::{fmt::Display, time::Duration};

use fencepost::jobs::Origin;

/// A longer path is left out, since every write of the record would carry it.
pub(crate) const MAX_PATH_BYTES: usize = 500;

pub(crate) fn here(subcommand: &str, flags: impl IntoIterator<Item = Option<String>>) -> Origin {
    let directory = std::env::current_dir().ok().and_then(|path| path.into_os_string().into_string().ok());
    Origin {
        subcommand: subcommand.to_owned(),
        directory: directory.filter(|path| path.len() <= MAX_PATH_BYTES),
        flags: flags.into_iter().flatten().collect(),
    }
}

pub(crate) fn switch(flag: &str, is_set: bool) -> Option<String> {
    is_set.then(|| format!("--{flag}"))
}

pub(crate) fn value(flag: &str, value: Option<impl Display>) -> Option<String> {
    value.map(|value| format!("--{flag}={value}"))
}

/// Writes the span in the largest unit that gives a whole number.
pub(crate) fn span(flag: &str, span: Option<Duration>) -> Option<String> {
    let millis = span?.as_millis();
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
    let (unit, size) =
        units.into_iter().find(|(_, size)| millis > 0 && millis.is_multiple_of(*size)).unwrap_or(("ms", 1));
    Some(format!("--{flag}={}{unit}", millis / size))
}
