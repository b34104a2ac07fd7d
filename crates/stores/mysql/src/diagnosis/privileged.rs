//! Sends the queries for which a user may lack the permission.

use fencepost_core::error::ErrorKind;

use crate::{client::Client, failure::Failure, receipt::Row};

/// `None` if the server refuses the query.
pub(super) async fn rows_if_allowed(client: &Client, text: &str) -> Result<Option<Vec<Row>>, Failure> {
    match client.connection.call(text.to_owned()).await {
        Err(failure) if failure.kind == ErrorKind::Unavailable => Err(failure),
        answer => Ok(answer.ok().map(|answer| answer.rows)),
    }
}
