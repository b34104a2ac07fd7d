//! The data that new database servers begin with. To make them takes a second of a processor, and to copy them a tenth.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use rustix::fs::{FlockOperation, flock};
use tempfile::TempDir;

use crate::{
    in_memory,
    shared::Shared,
    unprivileged::{give_away, run, unprivileged_program},
};

/// Keeps the data that new servers of PostgreSQL and MariaDB copy. Each server does so while it lives. Keep them yourself to start
/// one server after the other.
#[derive(Debug, Default)]
pub struct Templates {
    pub(crate) postgres: Template,
    pub(crate) mysql: Template,
}

impl Templates {
    /// Those of this process.
    pub fn shared() -> Arc<Self> {
        static SHARED: Shared<Templates> = Shared::new();
        SHARED.get(Self::default)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Template(OnceLock<TempDir>);

impl Template {
    /// `make` writes the data, when the first server needs them.
    pub(crate) fn copy_to(&self, name: &str, data: &Path, make: impl Fn(&Path)) {
        let template = of_the_run(name, &make).unwrap_or_else(|| {
            let folder = self.0.get_or_init(|| {
                let folder = in_memory("templates-");
                give_away(folder.path());
                make(&folder.path().join(name));
                folder
            });
            folder.path().join(name)
        });
        run(unprivileged_program("cp").arg("-a").arg(template).arg(data));
    }
}

/// A template that all test programs of a run share, if `scripts/run-tests` has given them a folder. The first one calls `make`.
pub(crate) fn of_the_run(name: &str, make: impl FnOnce(&Path)) -> Option<PathBuf> {
    let folder = PathBuf::from(env::var_os("FENCEPOST_TEMPLATES")?);
    let template = folder.join(name);
    let lock = File::create(template.with_extension("lock")).ok()?;
    flock(&lock, FlockOperation::LockExclusive).ok()?;
    if !template.exists() {
        // A program that is killed must not leave half of it.
        let drafts = tempfile::tempdir_in(&folder).ok()?;
        let draft = drafts.path().join(name);
        give_away(drafts.path());
        make(&draft);
        fs::rename(draft, &template).ok()?;
    }
    Some(template)
}
