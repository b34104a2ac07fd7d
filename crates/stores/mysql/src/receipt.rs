//! Ties each reply to its statement, and proves that it comes from a server that takes writes.
//!
//! # Design
//!
//! **Each statement carries a random number, which its reply must repeat.** A query returns it in a column. A change
//! passes it to `LAST_INSERT_ID` as it writes the row, so it costs no round trip. Rejected: the count of rows alone. A
//! proxy can make the server count unchanged rows, or deliver the reply to another statement.
//!
//! **A fence or version travels as its distance from the client's clock.** `LAST_INSERT_ID` has only 64 bits, and the
//! random number takes the upper half. If the clocks are too far apart, the client reads the value with a query.
//!
//! **The statement itself checks `read_only`,** which the server does not enforce for privileged users. Rejected: a
//! check at the login alone, after which such a user goes on granting locks on a demoted primary.

use std::fmt::Display;

use mysql_async::{
    Conn, QueryResult, Value,
    prelude::{FromValue, Protocol, Queryable},
};

use crate::failure::{self, Failure};

/// Whether the server takes writes. Some replicas set only `innodb_read_only`. MariaDB spells the values as words.
const WRITABLE: &str = "CONCAT(@@global.read_only, @@global.innodb_read_only) IN ('00', 'OFFOFF', 'OFF0')";

/// Stands for the random number in the text of a change. No value can contain it, since values are hexadecimal.
pub(crate) const NONCE: &str = ":nonce";
/// The lower half of a receipt. It is zero if the statement has left the row as it was.
const PAYLOAD: u64 = u32::MAX as u64;

/// In the condition of a waiter's change: false if the statement has waited for its row for a quarter of a second.
///
/// The statements of a crowd then end without a flush, and so cannot keep the holder's renewal or a confirmation from
/// the row until that times out (R1). The server's own limit counts only whole seconds. A longer difference is a jump
/// of the clock.
pub(crate) const UNLESS_LATE: &str = "IF(TIMESTAMPDIFF(MICROSECOND, NOW(6), SYSDATE(6)) BETWEEN 250000 AND 10000000, \
    LAST_INSERT_ID(:nonce + 2 + 0 * version) = 0, 1)";

pub(crate) type Row = Vec<Value>;

/// A reply that belongs to its statement.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) rows: Vec<Row>,
    /// How many rows the statement is proven to have changed.
    pub(crate) changed: u64,
    payload: u64,
}

impl Answer {
    /// Whether a change with [`UNLESS_LATE`] has given way.
    pub(crate) fn was_late(&self) -> bool {
        self.changed == 0 && self.payload == 2
    }

    /// The row of a query that always has one.
    pub(crate) fn only_row(mut self) -> Result<Row, Failure> {
        self.rows.pop().ok_or_else(failure::unexpected_answer)
    }
}

/// What the server's binary log contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Binlog {
    /// Rows, wherever a statement could have another result on a replica; or there is no log.
    Rows,
    /// Only statements. Read-only replicas run them again, so a change cannot check `read_only` or its delay.
    Statements,
}

/// The numbers that a receipt can carry. In a template, the start is a placeholder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window<Start = u64> {
    pub(crate) start: Start,
}

impl Window {
    pub(crate) fn around(expected: u64) -> Self {
        Self { start: expected.saturating_sub(PAYLOAD / 2) }
    }

    /// The number that the receipt carries, unless it lies outside this window.
    pub(crate) fn number(self, answer: &Answer) -> Option<u64> {
        (2..PAYLOAD).contains(&answer.payload).then(|| self.start + answer.payload)
    }
}

impl<Start: Display> Window<Start> {
    /// As [`applied`], with a receipt that also carries the value of the SQL expression `number`.
    pub(crate) fn applied(self, version: &str, number: &str) -> String {
        with_receipt(version, &self.payload(number))
    }

    /// The same for an upsert, which raises the version if `condition` holds and else leaves the row as it is.
    pub(crate) fn applied_if(self, condition: &str, number: &str) -> String {
        format!("version + SIGN(LAST_INSERT_ID({NONCE} + IF({condition}, {}, 0)) & {PAYLOAD})", self.payload(number))
    }

    fn payload(self, number: &str) -> String {
        let Self { start } = self;
        format!("LEAST(GREATEST({number}, {start} + 1) - {start}, {PAYLOAD})")
    }
}

/// The SQL for a new value of the column `version`, which issues a receipt. Each change must assign it.
pub(crate) fn applied(version: &str) -> String {
    with_receipt(version, "1")
}

/// On a read-only server the nonce is null, and the column refuses that.
fn with_receipt(version: &str, payload: &str) -> String {
    format!("IF(LAST_INSERT_ID({NONCE} + {payload}), {version}, NULL)")
}

pub(crate) fn is_change(text: &str) -> bool {
    text.starts_with("INSERT") || text.starts_with("UPDATE")
}

/// Sends a statement, and checks the reply to a query or a change.
pub(crate) async fn exchange(connection: &mut Conn, text: String, binlog: Binlog) -> Result<Answer, Failure> {
    let nonce = nonce();
    let reply = connection.query_iter(with_checks(&text, &nonce.to_string(), binlog)).await;
    verify(&text, nonce, reply).await
}

pub(crate) fn nonce() -> u64 {
    fastrand::u64(1..1 << 31) << 32
}

/// Adds the SQL expression `nonce` and the check of `read_only` to a statement.
pub(crate) fn with_checks(text: &str, nonce: &str, binlog: Binlog) -> String {
    if let Some(rest) = text.strip_prefix("SELECT ") {
        return format!("SELECT {nonce}, {WRITABLE}, {rest}");
    }
    match binlog {
        Binlog::Rows if is_change(text) => text.replace(NONCE, &format!("IF({WRITABLE}, {nonce}, NULL)")),
        Binlog::Statements if is_change(text) => text.replace(UNLESS_LATE, "1").replace(NONCE, nonce),
        Binlog::Rows if text.starts_with("DELETE") => format!("{text} AND {WRITABLE}"),
        _ => text.to_owned(),
    }
}

/// Reads the reply to a statement that was sent [with checks](with_checks).
pub(crate) async fn verify<P: Protocol>(
    text: &str,
    nonce: u64,
    reply: mysql_async::Result<QueryResult<'_, 'static, P>>,
) -> Result<Answer, Failure> {
    let failed = |error| failure::answered(&error);
    let result = reply.map_err(failed)?;
    let heading = result.columns_ref().first().map(|column| column.name_str().into_owned());
    let count = result.affected_rows();
    let receipt = result.last_insert_id().unwrap_or_default();
    let values = |row: mysql_async::Row| row.unwrap_raw().into_iter().flatten().collect::<Row>();
    let rows = result.map_and_drop(values).await.map_err(failed)?;

    if is_change(text) {
        verify_change(heading.as_deref(), count, receipt, nonce)
    } else if text.starts_with("SELECT ") {
        verify_query(heading.as_deref(), rows, nonce)
    } else if text.starts_with("DELETE") {
        // It has no receipt, so nothing but a report may depend on its count.
        Ok(Answer { changed: count, ..Answer::default() })
    } else {
        Ok(Answer { rows, ..Answer::default() })
    }
}

fn verify_change(heading: Option<&str>, count: u64, receipt: u64, nonce: u64) -> Result<Answer, Failure> {
    let found_no_row = count == 0 && receipt == 0;
    if heading.is_some() || !(found_no_row || receipt & !PAYLOAD == nonce) {
        return Err(failure::mismatch());
    }
    let payload = receipt & PAYLOAD;
    Ok(Answer { rows: Vec::new(), changed: if payload == 0 { 0 } else { count }, payload })
}

/// `heading` is the name of the first column.
fn verify_query(heading: Option<&str>, mut rows: Vec<Row>, nonce: u64) -> Result<Answer, Failure> {
    let repeated = match rows.first() {
        Some(row) => column(row, 0).ok(),
        None => heading.and_then(|name| name.parse().ok()),
    };
    if repeated != Some(nonce) {
        return Err(failure::mismatch());
    }
    for row in &mut rows {
        if !column::<bool>(row, 1)? {
            return Err(failure::read_only("MySQL"));
        }
        row.drain(..2);
    }
    Ok(Answer { rows, ..Answer::default() })
}

pub(crate) fn column<T: FromValue>(row: &Row, place: usize) -> Result<T, Failure> {
    row.get(place).and_then(|value| T::from_value_opt(value.clone()).ok()).ok_or_else(failure::unexpected_answer)
}
