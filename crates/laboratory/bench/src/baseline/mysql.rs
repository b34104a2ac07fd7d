//! The baseline of MySQL: bare statements on a row like that of a lock, on one connection.

use std::{cell::RefCell, collections::HashSet, sync::Arc};

use fencepost::{Error, ErrorKind, Namespace, error::Operation, url::StoreUrl};
use fencepost_mysql::internal::BareMysql;
use mysql_async::prelude::Queryable;
use tokio::sync::Mutex;

use crate::baseline::{Baseline, Commands, Measured};

/// A value of the size of an owner token.
const OWNER: &str = "01234567890123456789";
/// A value of the size of a claimant.
const CLAIMANT: &str = r#"{"host":"localhost","pid":12345,"user":"somebody"}"#;

/// Opens a connection for each bare operation.
pub(super) async fn open(url: StoreUrl, namespace: &Namespace) -> Result<Baseline, Error> {
    let server = BareMysql::from_url(url)?;
    let admin = Arc::new(Mutex::new(server.connect().await?));
    let message = {
        let admin = admin.clone();
        Measured::new("one round trip (DO 0), same kind of connection", async move |_, until, samples| {
            samples.fill(until, async || admin.lock().await.query_drop("DO 0").await.map_err(failed)).await
        })
    };
    let commands = async move || {
        let count = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_update', 'Questions')";
        let rows: Vec<(String, u64)> = admin.lock().await.query(count).await.map_err(failed)?;
        let number = |name: &str| rows.iter().find(|row| row.0.eq_ignore_ascii_case(name)).map_or(0, |row| row.1);
        Ok(Some(Commands { scripts: number("Com_update"), all: number("Questions") }))
    };
    let cycles = vec![rows(&server, format!("{namespace}/floor")).await?];
    Ok(Baseline { counted: ["updates", "statements"], ..Baseline::new(cycles, message, commands) })
}

/// Two updates of a row like that of a lock. Fencepost has its turn first, and creates the table.
async fn rows(server: &BareMysql, namespace: String) -> Result<Measured, Error> {
    let connection = Mutex::new(server.connect().await?);
    let inserted = RefCell::new(HashSet::new());

    let rows = Measured::new("two updates, same kind of connection", async move |name, until, samples| {
        let row = format!("namespace = '{namespace}' AND name = '{name}'");
        let new = format!(
            "INSERT INTO fencepost_locks (namespace, name, version, served, fence) VALUES ('{namespace}', '{name}', 1, 0, 0)"
        );
        // Inserts the row only once, as Fencepost does.
        if inserted.borrow_mut().insert(name.to_owned()) {
            connection.lock().await.query_drop(new).await.map_err(failed)?;
        }

        let take = format!(
            "UPDATE fencepost_locks SET fence = LAST_INSERT_ID(fence + 1), owner = '{OWNER}', ttl = 30000, \
             expires_at = 1800000000000, since = 1800000000000, claimant = '{CLAIMANT}' WHERE {row} AND owner IS NULL"
        );
        let release = format!("UPDATE fencepost_locks SET owner = NULL WHERE {row} AND owner = '{OWNER}'");
        let statements = async || {
            let mut connection = connection.lock().await;
            connection.query_drop(&take).await.map_err(failed)?;
            connection.query_drop(&release).await.map_err(failed)
        };
        samples.fill(until, statements).await
    });

    Ok(rows.time_at_most(1.10).throughput_at_least(0.95))
}

fn failed(source: mysql_async::Error) -> Error {
    Error::new(ErrorKind::Unavailable, Operation::Run, "the bare statements failed").caused_by(source)
}
