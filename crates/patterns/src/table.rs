//! The user's PostgreSQL tables: their names in SQL, and the errors for rows and columns that do not fit a pattern.

use std::error::Error;

use tokio_postgres::{
    GenericClient, Row,
    types::{FromSql, Type},
};

/// The cure for a key that names several rows.
pub(crate) const USE_A_UNIQUE_KEY: &str = "use a unique column as the key, or a view that has one row for each key";

pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// `TABLE` or `SCHEMA.TABLE`.
pub(crate) fn quoted_table(name: &str) -> String {
    name.split('.').map(quoted).collect::<Vec<_>>().join(".")
}

pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

/// Fills `{table}` in with a name from [`quoted_table`], which needs other quotes where it stands in a string.
pub(crate) fn in_table(statement: &str, table: &str) -> String {
    let parts: Vec<_> = statement.split("'{table}'").map(|part| part.replace("{table}", table)).collect();
    parts.join(&literal(table))
}

/// Returns a form of `create_table.sql` as a script for `table`. The name can contain `$$`, so the block gets other quotes.
pub(crate) fn creation_script(statement: &str, table: &str) -> String {
    let block = statement.trim_start_matches("DO $$").trim_end_matches("$$");
    format!("DO {};\n", literal(&in_table(block, table)))
}

/// Always fails, and aborts the caller's transaction. The server raises the error, since the driver's error type has no
/// public constructor. `condition` is a name from <https://www.postgresql.org/docs/current/errcodes-appendix.html>.
pub(crate) async fn raise(
    client: &impl GenericClient,
    condition: &str,
    message: &str,
) -> Result<(), tokio_postgres::Error> {
    let block = format!("BEGIN RAISE {condition} USING MESSAGE = {}; END", literal(message));
    client.batch_execute(&format!("DO {}", literal(&block))).await
}

pub(crate) async fn raise_several_rows(client: &impl GenericClient) -> Result<(), tokio_postgres::Error> {
    let message = format!(
        "a key names several rows, so nothing was changed; {USE_A_UNIQUE_KEY}; \
         to find such keys, group by the key with `HAVING count(*) > 1`"
    );
    raise(client, "cardinality_violation", &message).await
}

/// The row of a key, if it has one. Fails if it has several.
pub(crate) async fn only_row(
    client: &impl GenericClient,
    mut rows: Vec<Row>,
) -> Result<Option<Row>, tokio_postgres::Error> {
    if rows.len() > 1 {
        raise_several_rows(client).await?;
    }
    Ok(rows.pop())
}

/// An amount or a version. It decodes like an `i64`, but its errors name the cure.
pub(crate) struct Integer(i64);

impl Integer {
    /// The SQL that widens each integer type to `bigint`. Other types stay as they are; a cast would round them.
    pub(crate) fn select(column: &str) -> String {
        format!("{column} + 0::bigint")
    }

    pub(crate) fn get(row: &Row, index: usize) -> Result<i64, tokio_postgres::Error> {
        row.try_get(index).map(|Self(number)| number)
    }

    pub(crate) fn check(found: &Type) -> Result<(), String> {
        if *found == Type::INT8 {
            return Ok(());
        }
        Err(format!(
            "the amount or version has the type {found}, so nothing was changed; make its column a bigint, or use the SQL \
             in docs/guides/patterns-without-a-lock.md#conditional-update"
        ))
    }
}

impl FromSql<'_> for Integer {
    fn from_sql(found: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Self::check(found)?;
        i64::from_sql(found, raw).map(Self)
    }

    fn from_sql_null(_: &Type) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Err("the amount or version is NULL, so nothing was changed; set it to 0, and make its column NOT NULL".into())
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
