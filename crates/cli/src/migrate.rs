//! `migrate` and `fence-table`: what PostgreSQL needs in its schema.

use clap::Args;
use fencepost::url::StoreUrl;
use fencepost_postgres::{
    Migrated, PostgresConfig, SCHEME, SESSION_SCHEME,
    fenced::{FencedTable, fence_table as add_fence},
};

use crate::{arguments::Global, exit::Ending};

#[derive(Debug, Args)]
pub(crate) struct FenceTable {
    /// The table, as TABLE or SCHEMA.TABLE
    pub(crate) table: String,
    /// The column that `fence-table` adds for the fences
    #[arg(long, value_name = "NAME", default_value = "fence")]
    pub(crate) column: String,
    /// Print the SQL and change nothing; works without --store
    #[arg(long)]
    pub(crate) print: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Migrate {
    /// Print the SQL and change nothing; works without --store
    #[arg(long)]
    pub(crate) print: bool,

    /// Print only the upgrade from this version of the tables
    #[arg(long, value_name = "VERSION", requires = "print")]
    pub(crate) from: Option<i32>,
}

/// Creates or upgrades the tables, or prints the SQL for that.
pub(crate) fn migrate(global: &Global, verb: &Migrate) -> Ending {
    crate::answer(global, async {
        let config = config(global, verb.print)?;
        if verb.print {
            let script = match verb.from {
                None => fencepost_postgres::script(&config),
                Some(from) => fencepost_postgres::upgrade_script(&config, from)
                    .ok_or_else(|| Ending::usage(format!("there is no upgrade from version {from} to this version")))?,
            };
            return Ok(crate::print(&script));
        }
        let said = match fencepost_postgres::migrate(&config).await? {
            Migrated::Created => "the tables are created",
            Migrated::Upgraded => "the tables and functions are upgraded to this version",
            Migrated::UpToDate => "the tables are up to date",
        };
        Ok(Ending::done().saying(said))
    })
}

/// Makes a table reject writes with an older fence, or prints the SQL for that.
pub(crate) fn fence_table(global: &Global, verb: &FenceTable) -> Ending {
    crate::answer(global, async {
        if let Some(url) = global.stated_store().map(StoreUrl::parse).transpose()?
            && matches!(url.scheme(), "mysql" | "mariadb")
        {
            return fence_mysql_table(url, verb).await;
        }
        let table = FencedTable::new(&verb.table)?.column(&verb.column)?;
        if verb.print {
            return Ok(crate::print(&table.script()));
        }
        add_fence(&config(global, false)?, &table).await?;
        Ok(fenced(verb))
    })
}

#[cfg(feature = "mysql")]
async fn fence_mysql_table(url: StoreUrl, verb: &FenceTable) -> Result<Ending, Ending> {
    let table = fencepost_mysql::fenced::FencedTable::new(&verb.table)?.column(&verb.column)?;
    if verb.print {
        return Ok(crate::print(&table.script()));
    }
    fencepost_mysql::fenced::fence_table(&fencepost_mysql::MysqlConfig::from_url(url)?, &table).await?;
    Ok(fenced(verb))
}

#[cfg(not(feature = "mysql"))]
async fn fence_mysql_table(_: StoreUrl, _: &FenceTable) -> Result<Ending, Ending> {
    Err(Ending::usage("this build cannot fence a table of MySQL; build it with `--features mysql`"))
}

fn fenced(verb: &FenceTable) -> Ending {
    Ending::done().saying(format!("the table {} rejects writes with an older fence from now on", verb.table))
}

/// The configuration of the database that `--store` names. `--print` works without a database.
fn config(global: &Global, print: bool) -> Result<PostgresConfig, Ending> {
    let url = match global.stated_store() {
        Some(url) => StoreUrl::parse(url)?,
        None if print => StoreUrl::parse("postgres://anybody@/")?,
        None => return Err(Ending::usage("name the database with --store postgres://HOST/DATABASE")),
    };
    if ["moving_to", "moving_from"].iter().any(|option| url.clone().take(option).is_some()) {
        return Err(Ending::usage("this URL names the two stores of a move; name only the database, by its own URL"));
    }
    if !SCHEME.names.contains(&url.scheme()) && !SESSION_SCHEME.names.contains(&url.scheme()) {
        let said = format!("a `{}:` store does not need this; use it with postgres:", url.scheme());
        return Err(Ending::usage(said));
    }
    Ok(PostgresConfig::from_url(url)?)
}
