//! Lists the strict tables in the store's database that need a refresh, each with the command for it.

use std::env;

use fencepost::{
    store::diagnosis::{Finding, Severity, TableCheck},
    url::StoreUrl,
};

use crate::{arguments::Global, database::Database, output::display};

const CHECK: &str = "strict-tables";

/// Returns no finding for a database without strict tables, or for another kind of store.
pub(super) async fn findings(global: &Global) -> Vec<Finding> {
    let checks = match Database::named(global, false) {
        #[cfg(feature = "postgres")]
        Ok(Database::Postgres(url)) => fencepost_postgres::fenced::survey::check_strict_tables(url).await,
        #[cfg(feature = "mysql")]
        Ok(Database::Mysql(url)) => fencepost_mysql::fenced::survey::check_strict_tables(url).await,
        Err(_) => return Vec::new(),
    };

    let mut findings = Vec::new();
    let mut up_to_date = 0;
    for check in checks.unwrap_or_else(|error| vec![TableCheck::Unchecked(format!("the database: {error}"))]) {
        match check {
            TableCheck::UpToDate => up_to_date += 1,
            TableCheck::Outdated { table, column, owner } => {
                findings.push(outdated(global, &table, &column, owner.as_deref()));
            }
            TableCheck::Unchecked(what) => findings.push(Finding::unseen(CHECK, format!("could not check {what}"))),
        }
    }
    findings.extend((up_to_date > 0).then(|| Finding::ok(CHECK, format!("{up_to_date} up to date"))));
    findings
}

/// The finding's `change` is nothing but the command, so that a script can run it.
fn outdated(global: &Global, table: &str, column: &str, owner: Option<&str>) -> Finding {
    let mut effect = format!("clients may refuse {table}, or it may miss a stale write, until you run this command");
    if let Some(owner) = owner {
        effect.push_str(&format!(" as the role {owner}"));
    }

    // During an upgrade, the `fencepost` in the PATH can still be the old one, which would refresh nothing.
    let program = env::args_os().next().and_then(|program| program.into_string().ok());
    let mut words = vec![quoted(program.as_deref().unwrap_or("fencepost"))];
    match global.store_flag() {
        Some(store) if has_secret(store) => {
            words.push(r#"--store "$DATABASE_URL""#.to_owned());
            effect.push_str(", with the URL in the variable DATABASE_URL, since it contains a secret");
        }
        Some(store) => words.push(format!("--store {}", quoted(store))),
        None => {}
    }

    words.push("fence-table".to_owned());
    words.extend((column != "fence").then(|| format!("--column={}", quoted(column))));
    words.extend(table.starts_with('-').then(|| "--".to_owned()));
    words.push(quoted(table));
    Finding::ok(CHECK, format!("{table} needs a refresh")).matters(Severity::Risk, effect).change(words.join(" "))
}

/// `store` is a URL, or the name of a configured store.
fn has_secret(store: &str) -> bool {
    let is_withheld = StoreUrl::parse(store).is_ok() && StoreUrl::passed_on(store) != store;
    is_withheld || display::harmless(store) != store
}

fn quoted(word: &str) -> String {
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
