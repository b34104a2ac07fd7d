//! Statements with parameters. A connection sends them as text at first, and prepares those that it repeats.
//!
//! # Design
//!
//! **Only direct connections prepare.** The server needs about as long to parse a claim as to run it. But a proxy may
//! not support prepared statements, and a short program would pay a round trip for each. Rejected: a shorter `UPDATE`
//! for rows that exist, which saves half as much and needs a cache of names.
//!
//! **A parameter has the same type as its literal.** Bytes travel as hexadecimal digits, which no character set
//! changes. Numbers are cast, since MySQL infers a parameter's type from its context and may choose a float.

use std::collections::HashMap;

use mysql_async::{Conn, Params, prelude::Queryable};

use fencepost_core::future::boxed;

use crate::{
    failure::{self, Cause, Failure},
    receipt::{self, Answer, Binlog, NONCE},
    server::Server,
    signal_lock::Signal,
};

/// How often a connection sends a template as text before it prepares it.
const PREPARE_AFTER: u64 = 8;
/// The errors by which the server reports that it has not run a prepared statement, because it has lost it or could not
/// prepare it again.
const STALE: [u16; 2] = [1243, 1615];

/// In a template: zero, after acquiring the statement's signal lock if it has one.
pub(crate) const ACQUIRE_SIGNAL: &str = "(GET_LOCK(:signal, 0) <=> 2)";
/// In a template: zero, after releasing the statement's signal lock if it has one.
pub(crate) const RELEASE_SIGNAL: &str = "(RELEASE_LOCK(:signal) <=> 2)";

/// What a connection can send.
#[derive(Clone, Debug)]
pub(crate) enum Statement {
    Text(String),
    Template(Template),
}

impl Statement {
    /// Removes the statement's signal unless `keep` accepts it. Returns what is left.
    pub(crate) fn retain_signal(&mut self, keep: impl FnOnce(&Signal) -> bool) -> Option<Signal> {
        let Self::Template(template) = self else { return None };
        template.signal = template.signal.filter(keep);
        template.signal
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            Self::Template(template) => template.text,
        }
    }
}

impl From<String> for Statement {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Statement {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<Template> for Statement {
    fn from(template: Template) -> Self {
        Self::Template(template)
    }
}

/// SQL with placeholders such as `:name`, and their values. One text always gets the same placeholders in one order.
#[derive(Clone, Debug)]
pub(crate) struct Template {
    text: &'static str,
    values: Vec<(&'static str, Value)>,
    signal: Option<Signal>,
}

#[derive(Clone, Debug)]
enum Value {
    Number(u64),
    Hex(String),
}

impl Template {
    pub(crate) fn new(text: &'static str) -> Self {
        Self { text, values: Vec::new(), signal: None }
    }

    pub(crate) fn number(mut self, placeholder: &'static str, number: u64) -> Self {
        self.values.push((placeholder, Value::Number(number)));
        self
    }

    pub(crate) fn bytes(self, placeholder: &'static str, bytes: impl AsRef<[u8]>) -> Self {
        self.hex(placeholder, hex::encode(bytes))
    }

    pub(crate) fn hex(mut self, placeholder: &'static str, digits: String) -> Self {
        self.values.push((placeholder, Value::Hex(digits)));
        self
    }

    pub(crate) fn signal(self, signal: Signal) -> Self {
        Self { signal: Some(signal), ..self }
    }

    /// Adds the checks of a receipt, and replaces each placeholder by what `sql` returns for its index and value.
    fn render(&self, binlog: Binlog, mut sql: impl FnMut(usize, &Value) -> String) -> String {
        let mut text = receipt::with_checks(self.text, NONCE, binlog);
        if self.signal.is_none() {
            text = text.replace(ACQUIRE_SIGNAL, "0").replace(RELEASE_SIGNAL, "0");
        }
        let mut rendered = String::with_capacity(2 * text.len());
        let mut copied = 0;
        for (start, _) in text.match_indices(':') {
            let end = start + 1 + text[start + 1..].bytes().take_while(u8::is_ascii_lowercase).count();
            if let Some(index) = self.values.iter().position(|(placeholder, _)| *placeholder == &text[start..end]) {
                rendered.push_str(&text[copied..start]);
                rendered.push_str(&sql(index, &self.values[index].1));
                copied = end;
            }
        }
        rendered + &text[copied..]
    }
}

/// The templates that one connection has sent.
pub(crate) struct StatementCache {
    binlog: Binlog,
    is_direct: bool,
    /// The key is the address of the text, and whether the template has a signal.
    entries: HashMap<(usize, bool), Entry>,
}

#[derive(Default)]
struct Entry {
    uses: u64,
    prepared: Option<Prepared>,
}

struct Prepared {
    statement: mysql_async::Statement,
    /// For each parameter, the index of its value.
    indices: Vec<usize>,
}

impl StatementCache {
    pub(crate) fn new(server: &Server) -> Self {
        Self { binlog: server.binlog, is_direct: server.is_direct, entries: HashMap::new() }
    }

    /// Sends a statement, and checks its reply.
    pub(crate) async fn exchange(&mut self, connection: &mut Conn, statement: Statement) -> Result<Answer, Failure> {
        let nonce = receipt::nonce();
        let mut template = match statement {
            Statement::Text(text) => return receipt::exchange(connection, text, self.binlog).await,
            Statement::Template(template) => template.number(NONCE, nonce),
        };
        if let Some(Signal::Acquire(lock) | Signal::Release(lock)) = template.signal {
            template = template.bytes(":signal", lock.to_string());
        }

        let entry = self.entries.entry((template.text.as_ptr().addr(), template.signal.is_some())).or_default();
        if self.is_direct && entry.uses == PREPARE_AFTER {
            entry.prepared = boxed(prepare(connection, &template, self.binlog)).await?;
        }

        entry.uses += 1;
        if let Some(Prepared { statement, indices }) = &entry.prepared {
            let parameters = indices.iter().map(|index| match &template.values[*index].1 {
                Value::Number(number) => mysql_async::Value::Int(number.cast_signed()),
                Value::Hex(digits) => digits.as_str().into(),
            });
            let parameters = Params::Positional(parameters.collect());
            match connection.exec_iter(statement, parameters).await {
                Err(mysql_async::Error::Server(error)) if STALE.contains(&error.code) => entry.prepared = None,
                reply => return receipt::verify(template.text, nonce, reply).await,
            }
        }

        let text = template.render(self.binlog, |_, value| match value {
            Value::Number(number) => number.to_string(),
            Value::Hex(digits) => format!("x'{digits}'"),
        });
        receipt::verify(template.text, nonce, connection.query_iter(text).await).await
    }
}

/// `None` if the server refuses, as it does beyond `max_prepared_stmt_count`.
async fn prepare(connection: &mut Conn, template: &Template, binlog: Binlog) -> Result<Option<Prepared>, Failure> {
    let mut indices = Vec::new();
    let text = template.render(binlog, |index, value| {
        indices.push(index);
        match value {
            Value::Number(_) => "CAST(? AS SIGNED)".to_owned(),
            Value::Hex(_) => "UNHEX(?)".to_owned(),
        }
    });
    match connection.prep(text).await.map_err(|error| failure::answered(&error)) {
        Err(failure) if failure.cause == Cause::Broken => Err(failure.not_applied()),
        outcome => Ok(outcome.ok().map(|statement| Prepared { statement, indices })),
    }
}
