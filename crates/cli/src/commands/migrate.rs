//! `fencepost migrate`: creates or upgrades the tables of the PostgreSQL and MySQL stores.

use clap::Args;
use fencepost::url::StoreUrl;

use crate::{
    arguments::Global,
    database::Database,
    output::{exit::Ending, stdout},
    runtime,
};

#[derive(Debug, Args)]
pub(crate) struct Migrate {
    /// Print the SQL instead of running it
    ///
    /// Use this to review the change, to hand it to an administrator, or to put it into a migration of your own. It
    /// does not connect. Without --store, it prints the SQL for PostgreSQL.
    #[arg(long)]
    pub(crate) print: bool,

    /// Print only the upgrade from this version of the tables
    ///
    /// Use it with --print on PostgreSQL, if an earlier migration of yours has already created them. The version is not
    /// that of `fencepost`, but a whole number, which `SELECT version FROM fencepost.state` shows.
    #[arg(long, value_name = "VERSION", requires = "print")]
    pub(crate) from: Option<i32>,
}

/// Creates or upgrades the tables, or prints the SQL for that.
pub(crate) fn migrate(global: &Global, args: &Migrate) -> Ending {
    runtime::run(global, async {
        match Database::named(global, args.print)? {
            #[cfg(feature = "postgres")]
            Database::Postgres(url) => migrate_postgres(url, args).await,
            #[cfg(feature = "mysql")]
            Database::Mysql(url) => migrate_mysql(url, args).await,
        }
    })
}

const CREATED: &str = "the tables are created";
const UP_TO_DATE: &str = "the tables are up to date";

#[cfg(feature = "postgres")]
async fn migrate_postgres(url: StoreUrl, args: &Migrate) -> Result<Ending, Ending> {
    use fencepost_postgres::{Migrated, migrate_url, script, upgrade_script};

    if args.print {
        return Ok(stdout::print(&match args.from {
            None => script(url)?,
            Some(from) => upgrade_script(url, from)?,
        }));
    }
    Ok(Ending::done().saying(match migrate_url(url).await? {
        Migrated::Created => CREATED,
        Migrated::Upgraded => "the tables and functions are upgraded to this version",
        Migrated::UpToDate => UP_TO_DATE,
    }))
}

#[cfg(feature = "mysql")]
async fn migrate_mysql(url: StoreUrl, args: &Migrate) -> Result<Ending, Ending> {
    use fencepost_mysql::{Migrated, migrate_url, script};

    if args.from.is_some() {
        return Err(Ending::usage("the tables of MySQL have only one version, so they need no upgrade; remove --from"));
    }
    if args.print {
        return Ok(stdout::print(script()));
    }
    Ok(Ending::done().saying(match migrate_url(url).await? {
        Migrated::Created => CREATED,
        Migrated::UpToDate => UP_TO_DATE,
    }))
}
