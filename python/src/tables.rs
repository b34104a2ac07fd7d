//! Tables in the user's database.

use std::collections::BTreeMap;

use fencepost::{
    Error, ErrorKind, LockName, Namespace, config,
    error::Operation,
    patterns::{
        fenced::{
            postgres,
            setting::{self, Mode},
        },
        request_sql,
    },
    registry,
    url::StoreUrl,
};
use pyo3::prelude::*;

use crate::{call::Call, errors, password::Password};

/// Creates the tables that a PostgreSQL or MySQL store needs, or upgrades them. Other stores need nothing.
#[pyfunction]
pub(crate) fn migrate(url: String, password: Option<Password>) -> Call {
    Call::new(async move {
        let mut url = StoreUrl::parse(config::resolve(&url)?.url())?;
        if let Some(Password(password)) = password {
            url = url.with_password(password);
        }
        if ["moving_to", "moving_from"].iter().any(|option| url.clone().take(option).is_some()) {
            let error = Error::new(ErrorKind::InvalidInput, Operation::Open, "this URL names the two stores of a move");
            return Err(error.not_applied().advise("migrate each by its own URL"));
        }

        #[cfg(feature = "postgres")]
        if fencepost_postgres::SCHEME.names.contains(&url.scheme()) {
            return fencepost_postgres::migrate_url(url).await.map(drop);
        }
        #[cfg(feature = "mysql")]
        if fencepost_mysql::SCHEME.names.contains(&url.scheme()) {
            return fencepost_mysql::migrate_url(url).await.map(drop);
        }
        if registry::capabilities_of(&url).is_none() {
            return Err(registry::no_store_for(url.scheme()));
        }
        Ok(())
    })
}

/// The statements that make a table strict, and those that undo it.
#[pyclass(frozen, get_all, module = "fencepost._native")]
pub(crate) struct Statements {
    install: Vec<String>,
    removal: Vec<String>,
}

#[cfg(feature = "postgres")]
#[pyfunction]
pub(crate) fn strict_postgres_table(
    py: Python<'_>,
    table: &str,
    column: &str,
    lock: Option<&str>,
    removes_lock: bool,
) -> PyResult<Statements> {
    let table = fencepost_postgres::fenced::FencedTable::new(table)
        .and_then(|table| lock.into_iter().try_fold(table.column(column)?.strict(), |table, lock| table.lock(lock)))
        .map_err(|error| errors::raised(py, &error))?;
    let table = if removes_lock { table.without_lock() } else { table };
    Ok(Statements { install: table.install_statements(), removal: table.removal_statements() })
}

#[cfg(feature = "mysql")]
#[pyfunction]
pub(crate) fn strict_mysql_table(
    py: Python<'_>,
    table: &str,
    column: &str,
    key: Vec<String>,
    lock: Option<&str>,
    removes_lock: bool,
) -> PyResult<Statements> {
    let table = fencepost_mysql::fenced::FencedTable::new(table)
        .and_then(|table| table.column(column)?.strict().key(&key))
        .and_then(|table| lock.into_iter().try_fold(table, |table, lock| table.lock(lock)))
        .map_err(|error| errors::raised(py, &error))?;
    let table = if removes_lock { table.without_lock() } else { table };
    Ok(Statements { install: table.install_statements(), removal: table.removal_statements() })
}

/// The text from which the triggers read these leases, without the transaction's id.
#[pyfunction]
pub(crate) fn fence_setting(is_advance: bool, leases: Vec<(String, i64)>) -> String {
    setting::text(if is_advance { Mode::Advance } else { Mode::Write }, &leases)
}

/// Those of the statements that all languages share which Python needs, by the names of their files.
#[pyfunction]
pub(crate) fn shared_statements() -> BTreeMap<&'static str, String> {
    let statements = [
        ("advance_rows", postgres::ADVANCE_ROWS),
        ("advance_again", postgres::ADVANCE_AGAIN),
        ("begin_work", postgres::BEGIN_WORK),
        ("check_rows", postgres::CHECK_ROWS),
        ("declare", postgres::DECLARE),
        ("lock_refusal", postgres::LOCK_REFUSAL),
        ("lock_try", postgres::LOCK_TRY),
        ("lock_arguments", postgres::LOCK_ARGUMENTS),
        ("lock_wait", postgres::LOCK_WAIT),
        ("lock_answer", postgres::LOCK_ANSWER),
    ];
    let of_requests = [
        ("create", request_sql::CREATE),
        ("missing_index", request_sql::MISSING_INDEX),
        ("reserve", request_sql::RESERVE),
        ("look_up", request_sql::LOOK_UP),
        ("replace", request_sql::REPLACE),
        ("keep", request_sql::KEEP),
        ("clean", request_sql::CLEAN),
    ];
    let of_requests = of_requests.into_iter().map(|(name, statement)| (name, statement.text()));
    statements.into_iter().map(|(name, statement)| (name, statement.text())).chain(of_requests).collect()
}

/// The name of a table of keys, as it stands for `{table}` in a shared statement.
#[pyfunction]
pub(crate) fn quoted_table(py: Python<'_>, name: &str) -> PyResult<String> {
    request_sql::checked_table(name).map_err(|problem| errors::invalid(py, problem))
}

/// The key of PostgreSQL's advisory lock for this name.
#[pyfunction]
pub(crate) fn advisory_key(py: Python<'_>, namespace: Option<&str>, name: &str) -> PyResult<i64> {
    let namespace = namespace.map_or_else(|| Ok(Namespace::default()), Namespace::new);
    namespace
        .and_then(|namespace| Ok(fencepost_core::advisory::key(&namespace, &LockName::new(name)?)))
        .map_err(|error| errors::raised(py, &error))
}
