//! `fencepost migrate`: creates or upgrades the tables of the PostgreSQL store.

use clap::Args;
use fencepost_postgres::Migrated;

use crate::{
    arguments::Global,
    database,
    output::{exit::Ending, stdout},
    runtime,
};

#[derive(Debug, Args)]
pub(crate) struct Migrate {
    /// Print the SQL instead of running it
    ///
    /// Use this to review the change, to hand it to an administrator, or to put it into a migration of your own. It
    /// works without --store.
    #[arg(long)]
    pub(crate) print: bool,

    /// Print only the upgrade from this version of the tables
    ///
    /// Use it with --print if an earlier migration of yours has already created them. The version is not that of
    /// `fencepost`, but a whole number, which `SELECT version FROM fencepost.state` shows.
    #[arg(long, value_name = "VERSION", requires = "print")]
    pub(crate) from: Option<i32>,
}

/// Creates or upgrades the tables, or prints the SQL for that.
pub(crate) fn migrate(global: &Global, args: &Migrate) -> Ending {
    runtime::run(global, async {
        let url = database::url(global, args.print)?;
        if args.print {
            let script = match args.from {
                None => fencepost_postgres::script(url)?,
                Some(from) => fencepost_postgres::upgrade_script(url, from)?,
            };
            return Ok(stdout::print(&script));
        }

        let message = match fencepost_postgres::migrate_url(url).await? {
            Migrated::Created => "the tables are created",
            Migrated::Upgraded => "the tables and functions are upgraded to this version",
            Migrated::UpToDate => "the tables are up to date",
        };
        Ok(Ending::done().saying(message))
    })
}
