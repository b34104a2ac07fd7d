//! The flags that several subcommands share. Those of a single subcommand are in its module.

mod default_directory;
mod global;
pub(crate) mod job_name;
mod running;
pub(crate) mod secrets;
pub(crate) mod values;

use clap::Args;
use fencepost::LockName;

use self::values::name;
pub(crate) use self::{
    global::Global,
    running::{CommandFlags, LeaseFlags, OnLost, SignalFlags, Wanted, check_retry_pause},
};

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// The name of the lock, or of the election
    #[arg(value_parser = name)]
    pub(crate) name: LockName,
}

#[derive(Debug, Args)]
pub(crate) struct NamedJob {
    /// The name of the job, as `fencepost jobs` lists it
    #[arg(value_parser = name)]
    pub(crate) name: LockName,
}
