//! A directory.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use fencepost_servers::set_up;
use tempfile::TempDir;

use super::{hardware::Hardware, interface::Deployment, machine::Machine, server_fault::ServerFault};
use crate::{
    lock::{break_by_force, holders},
    stop::Stop,
};

/// The size of the small disk, with room for a few locks.
const SMALL: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Directory {
    home: TempDir,
    machine: Machine,
}

/// The folder for the backup of the locks.
const COPY: &str = "copy";

impl Directory {
    pub(super) fn start(hardware: &Hardware) -> Result<Arc<dyn Deployment>, Stop> {
        Ok(Arc::new(Self { home: set_up::FILE.start_as(&[]), machine: Machine::new("a directory", hardware, SMALL)? }))
    }

    fn locks(&self) -> PathBuf {
        self.machine.disk.as_ref().map_or(self.home.path(), |disk| disk.path()).join("locks")
    }
}

impl Deployment for Directory {
    fn servers(&self) -> &dyn set_up::Servers {
        &self.home
    }

    fn url(&self) -> String {
        format!("file:{}", self.locks().display())
    }

    fn shows(&self, fault: ServerFault) -> Result<Option<String>, Stop> {
        Ok(match fault {
            ServerFault::RestartEmpty => Some(format!("the directory is there: {}", self.locks().exists())),
            ServerFault::Break => Some(holders(&self.url())?),
            _ => self.machine.shows(self.servers(), fault),
        })
    }

    fn inflict(&self, fault: ServerFault) -> Result<(), Stop> {
        match fault {
            ServerFault::RestartEmpty => Ok(fs::remove_dir_all(self.locks())?),
            // The directory does not exist before its first use. Then the backup is empty.
            ServerFault::Snapshot => {
                fs::create_dir_all(self.locks())?;
                copy(&self.locks(), &self.home.path().join(COPY))
            }
            ServerFault::Restore => {
                fs::remove_dir_all(self.locks())?;
                copy(&self.home.path().join(COPY), &self.locks())
            }
            ServerFault::Break => break_by_force(&self.url()),
            _ => self.machine.inflict(self.servers(), fault),
        }
    }
}

fn copy(from: &Path, to: &Path) -> Result<(), Stop> {
    let copied = Command::new("cp").arg("-a").args([from, to]).status()?;
    if copied.success() { Ok(()) } else { Err(Stop::NotInstalled("the directory could not be copied".into())) }
}
