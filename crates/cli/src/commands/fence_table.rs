//! `fencepost fence-table`: makes a table reject writes with an older fence or with none.
//!
//! # Design
//!
//! **Only `--strict` makes a table strict.** From then on the table rejects every writer that sets no fence. Rejected:
//! making that the default, since an old deployment script would then stop the writers of a live table.

use clap::Args;
use fencepost::url::StoreUrl;

use crate::{
    arguments::Global,
    database::Database,
    output::{exit::Ending, stdout},
    runtime,
};

#[derive(Debug, Args)]
pub(crate) struct FenceTable {
    /// The table, as TABLE or SCHEMA.TABLE
    pub(crate) table: String,
    /// The column in which each row keeps its fence
    ///
    /// `fence-table` adds this column. Choose another name if the table already has a column of that name for something
    /// else.
    #[arg(long, value_name = "NAME", default_value = "fence")]
    pub(crate) column: String,
    /// Make the table strict, if it is not yet
    ///
    /// Every transaction must then call `fencepost_add_fence(LOCK, FENCE)` before it writes, so prepare all writers of
    /// the table first. Without this flag, `fence-table` only refreshes a table that is already strict.
    #[arg(long)]
    pub(crate) strict: bool,
    /// Name each row's lock, such as 'accounts/{id}'
    ///
    /// With this pattern, a strict table also rejects a change that is made under another row's lock. The name in
    /// braces is a column of the table. The table keeps its pattern until you give another one or --no-lock.
    #[arg(long, value_name = "PATTERN", requires = "strict", conflicts_with = "remove")]
    pub(crate) lock: Option<String>,
    /// Remove the pattern of an earlier --lock
    ///
    /// The table then accepts changes under other locks again.
    #[arg(long, requires = "strict", conflicts_with_all = ["lock", "remove"])]
    pub(crate) no_lock: bool,
    /// With --strict, undo an earlier --strict
    ///
    /// `fence-table --strict --remove TABLE` drops the triggers and the saved fences of deleted rows. The column stays,
    /// but nothing checks it any more.
    #[arg(long, requires = "strict")]
    pub(crate) remove: bool,
    /// The columns of the primary key, for --print on MySQL
    ///
    /// `--strict --print` does not connect to the database, so name the columns, separated by commas, if the key is not
    /// `id`.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', requires = "strict", requires = "print")]
    pub(crate) key: Vec<String>,
    /// Print the SQL instead of running it
    ///
    /// Use this to review the change, or to put it into a migration of your own. It needs --strict, because it does not
    /// connect, and so cannot tell whether the table is strict already. Without --store, it prints the SQL for PostgreSQL.
    #[arg(long)]
    pub(crate) print: bool,
}

/// Does the work for the `StrictTable` of either store. They have the same methods, but no trait in common.
macro_rules! change {
    ($table:expr, $url:expr, $args:expr, $script:expr) => {{
        let table = match &$args.lock {
            Some(lock) => $table.lock(lock)?,
            None if $args.no_lock => $table.without_lock(),
            None => $table,
        };
        if $args.print {
            let statements = if $args.remove { table.removal_statements() } else { table.install_statements() };
            return Ok(stdout::print(&$script(statements)));
        }

        if $args.remove {
            table.remove($url).await?;
        } else if $args.strict || table.is_installed($url.clone()).await? {
            table.install($url).await?;
        } else {
            return Err(needs_strict($args, &format!("there is no strict table {} to refresh", $args.table)));
        }
        Ok(changed($args))
    }};
}

/// Makes a table strict, or prints the SQL for that.
pub(crate) fn fence_table(global: &Global, args: &FenceTable) -> Ending {
    runtime::run(global, async {
        if args.print && !args.strict {
            return Err(needs_strict(args, "--print cannot see whether the table is strict already"));
        }
        match Database::named(global, args.print)? {
            #[cfg(feature = "postgres")]
            Database::Postgres(url) => in_postgres(url, args).await,
            #[cfg(feature = "mysql")]
            Database::Mysql(url) => in_mysql(url, args).await,
        }
    })
}

#[cfg(feature = "postgres")]
async fn in_postgres(url: StoreUrl, args: &FenceTable) -> Result<Ending, Ending> {
    let table = fencepost_postgres::fenced::FencedTable::new(&args.table)?.column(&args.column)?.strict();
    let script = |statements: Vec<String>| statements.join(";\n") + ";\n";
    change!(table, url, args, script)
}

#[cfg(feature = "mysql")]
async fn in_mysql(url: StoreUrl, args: &FenceTable) -> Result<Ending, Ending> {
    let table =
        fencepost_mysql::fenced::FencedTable::new(&args.table)?.column(&args.column)?.strict().key(&args.key)?;
    let script = |statements: Vec<String>| format!("DELIMITER //\n{} //\nDELIMITER ;\n", statements.join(" //\n\n"));
    change!(table, url, args, script)
}

fn needs_strict(args: &FenceTable, reason: &str) -> Ending {
    Ending::usage(format!(
        "{reason}, so nothing is changed; once every writer of {} calls fencepost_add_fence(LOCK, FENCE), add --strict, \
         which rejects all other writes",
        args.table
    ))
}

fn changed(args: &FenceTable) -> Ending {
    let state = if args.remove {
        "is not strict any more; a table that was strict now has no check at all; to reject stale writes, run \
         `fence-table --strict` again"
    } else {
        "rejects writes with an older fence or without one from now on; call fencepost_add_fence(LOCK, FENCE) in each \
         transaction, and run this again after each change of the table's schema"
    };
    Ending::done().saying(format!("the table {} {state}", args.table))
}
