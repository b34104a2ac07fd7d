//! The initial data of new database servers. Creating it takes a second of processor time, and copying it a tenth.

use std::{
    path::Path,
    process::Command,
    sync::{Arc, OnceLock},
};

use tempfile::TempDir;

use crate::{
    in_memory,
    shared::Shared,
    unprivileged::{give_away, run},
};

/// Keeps the data that new servers of PostgreSQL and MariaDB copy. Each running server keeps it too. Hold this value if
/// you start one server after another.
#[derive(Debug, Default)]
pub struct Templates {
    pub(crate) postgres: Template,
    pub(crate) mysql: Template,
    pub(crate) oracle_mysql: Template,
}

impl Templates {
    /// The templates of this process.
    pub fn shared() -> Arc<Self> {
        static SHARED: Shared<Templates> = Shared::new();
        SHARED.get(Self::default)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Template(OnceLock<TempDir>);

impl Template {
    /// Copies the template into `data`. `make` creates the template when the first server needs it.
    pub(crate) fn copy_to(&self, data: &Path, make: impl FnOnce(&Path)) {
        let template = self.0.get_or_init(|| {
            let template = in_memory("templates-");
            give_away(template.path());
            make(&template.path().join("data"));
            template
        });
        run(Command::new("cp").arg("-a").arg(template.path().join("data")).arg(data));
    }
}
