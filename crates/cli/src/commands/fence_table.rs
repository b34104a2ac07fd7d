//! `fencepost fence-table`: makes a table reject writes with an older fence.

use clap::Args;
use fencepost::url::StoreUrl;
use fencepost_postgres::fenced::{FencedTable, fence_table_url};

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
    /// Reject writes that carry no fence (recommended)
    ///
    /// Without this flag, a program that forgets the fence can still write. With it, every transaction must first call
    /// `fencepost_add_fence(LOCK, FENCE)`, so prepare all writers of the table before you turn it on.
    #[arg(long)]
    pub(crate) strict: bool,
    /// Name each row's lock, such as 'accounts/{id}'
    ///
    /// With this pattern, a strict table also rejects a change that is made under another row's lock. The name in
    /// braces is a column of the table.
    #[arg(long, value_name = "PATTERN", requires = "strict", conflicts_with = "remove")]
    pub(crate) lock: Option<String>,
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
    /// Use this to review the change, or to put it into a migration of your own. It works without --store.
    #[arg(long)]
    pub(crate) print: bool,
}

/// What `fence-table` does to the table.
enum Change {
    Basic,
    Strict,
    Removal,
}

impl FenceTable {
    fn change(&self) -> Change {
        match (self.strict, self.remove) {
            (_, true) => Change::Removal,
            (true, false) => Change::Strict,
            (false, false) => Change::Basic,
        }
    }
}

/// Makes a table reject writes with an older fence, or prints the SQL for that.
pub(crate) fn fence_table(global: &Global, args: &FenceTable) -> Ending {
    runtime::run(global, async {
        let url = match Database::named(global, args.print)? {
            Database::Postgres(url) => url,
            #[cfg(feature = "mysql")]
            Database::Mysql(url) => return fence_mysql_table(url, args).await,
        };

        let table = FencedTable::new(&args.table)?.column(&args.column)?;
        let strict = args.lock.iter().try_fold(table.strict(), |strict, lock| strict.lock(lock))?;
        if args.print {
            let script = |statements: Vec<String>| statements.join(";\n") + ";\n";
            return Ok(stdout::print(&match args.change() {
                Change::Basic => table.script(),
                Change::Strict => script(strict.install_statements()),
                Change::Removal => script(strict.removal_statements()),
            }));
        }

        match args.change() {
            Change::Basic => fence_table_url(url, &table).await?,
            Change::Strict => strict.install(url).await?,
            Change::Removal => strict.remove(url).await?,
        }
        Ok(fenced(args))
    })
}

#[cfg(feature = "mysql")]
async fn fence_mysql_table(url: StoreUrl, args: &FenceTable) -> Result<Ending, Ending> {
    let table = fencepost_mysql::fenced::FencedTable::new(&args.table)?.column(&args.column)?;
    let strict = args.lock.iter().try_fold(table.strict().key(&args.key)?, |strict, lock| strict.lock(lock))?;
    if args.print {
        let script =
            |statements: Vec<String>| format!("DELIMITER //\n{} //\nDELIMITER ;\n", statements.join(" //\n\n"));
        return Ok(stdout::print(&match args.change() {
            Change::Basic => table.script(),
            Change::Strict => script(strict.install_statements()),
            Change::Removal => script(strict.removal_statements()),
        }));
    }
    match args.change() {
        Change::Basic => fencepost_mysql::fenced::fence_table_url(url, &table).await?,
        Change::Strict => strict.install(url).await?,
        Change::Removal => strict.remove(url).await?,
    }
    Ok(fenced(args))
}

fn fenced(args: &FenceTable) -> Ending {
    let state = match args.change() {
        Change::Basic => {
            "rejects writes with an older fence from now on; use --strict to also check statements that leave out the \
             fence column, as an ORM's do"
        }
        Change::Strict => {
            "rejects writes with an older fence or without one from now on; call \
                           fencepost_add_fence(LOCK, FENCE) in each transaction, and run this again after each \
                           change of the table's schema"
        }
        Change::Removal => {
            "is not strict any more; a table that was strict now has no check at all, even if it had one before \
             --strict; to reject stale writes, run `fence-table` again"
        }
    };
    Ending::done().saying(format!("the table {} {state}", args.table))
}
