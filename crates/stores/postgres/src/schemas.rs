//! Finds a second set of locks in one database (C3). Prisma's URLs name the application's schema with `?schema=`, and
//! for Fencepost the same option chooses the locks.
//!
//! # Design
//!
//! **The option keeps its meaning, but `migrate` makes no second set by it.** Rejected: ignoring `schema=public`, since
//! older clients would go on locking there.
//!
//! **If the database already has both sets, the one in the application's schema is refused.** The other is where all
//! URLs without the option lead. Beside a schema that somebody has named for locks, the client only warns, because
//! creating that schema must not stop the clients of the first set.

use std::collections::BTreeMap;

use fencepost_core::{
    diagnosis::{Finding, Severity},
    error::ErrorKind,
};
use tokio_postgres::{Row, types::Type};

use crate::{
    failure::{self, Cause, Failure},
    session::Session,
    stamp::{Age, older_functions},
    statements::FUNCTIONS,
};

const DEFAULT: &str = "fencepost";

pub(crate) struct Schemas {
    ours: String,
    /// Whether our schema holds an application's own tables.
    is_of_app: bool,
    /// Each schema with locks, and whether it also holds an application's own tables.
    installed: BTreeMap<String, bool>,
    /// The functions in our schema; `None` if it has none.
    pub(crate) functions: Option<Age>,
}

impl Schemas {
    pub(crate) async fn read(session: &Session) -> Result<Self, Failure> {
        let mut rows = session.query_text(include_str!("sql/schemas.sql"), &[(&session.schema, Type::TEXT)]).await?;
        let is_ours = |row: &&Row| row.try_get(0).is_ok_and(|name: &str| name == session.schema);
        let is_of_app = rows.iter().find(is_ours).is_some_and(|row| row.try_get(1).unwrap_or(false));

        rows.retain(|row| row.try_get(3).unwrap_or(true));
        let installed: Option<_> = rows.iter().map(|row| row.try_get(0).ok().zip(row.try_get(1).ok())).collect();
        Ok(Self {
            ours: session.schema.clone(),
            is_of_app,
            installed: installed.ok_or_else(failure::unexpected_answer)?,
            functions: rows.iter().find(is_ours).map(|row| Age::of(row.try_get(2).ok(), &FUNCTIONS)),
        })
    }

    /// Fails if creating our schema's tables would split the database's locks by accident.
    pub(crate) fn allow_creation(&self) -> Result<(), Failure> {
        match self.twin() {
            None => Ok(()),
            Some(other) => Err(Failure::misconfigured(format!(
                "this database already has locks in the schema `{other}`, and a second set in `{}` would not exclude \
                 them, so nothing is created",
                self.ours
            ))
            .advise(self.how_to_share(other))),
        }
    }

    /// The reason to refuse our set, if clients without the option `schema` use another one.
    pub(crate) fn risk(&self) -> Option<Finding> {
        self.finding().filter(|_| self.is_of_app && self.twin() == Some(DEFAULT))
    }

    /// Another schema whose locks are probably meant to be the same as ours: one of the two is an application's, and
    /// nobody has named ours for locks.
    fn twin(&self) -> Option<&str> {
        let others = self.installed.iter().filter(|(name, _)| **name != self.ours);
        let twins = others.filter(|(_, is_of_app)| self.is_of_app || (**is_of_app && self.ours == DEFAULT));
        twins.map(|(name, _)| name.as_str()).min_by_key(|name| *name != DEFAULT)
    }

    fn how_to_share(&self, other: &str) -> String {
        let ours = &self.ours;
        let change = match (ours.as_str(), other) {
            (DEFAULT, _) => format!("add `schema={other}` to the URL to share the locks that this database has"),
            (_, DEFAULT) => format!("remove `schema={ours}` from a URL that was copied from Prisma"),
            _ => format!("write `schema={other}` in the URL to share the locks that this database has"),
        };
        format!("{change}; for separate locks, name a new schema and run `fencepost migrate --store URL`")
    }

    /// `None` if the database has only our locks. Schemas that were made for locks are separate on purpose.
    pub(crate) fn finding(&self) -> Option<Finding> {
        let ours = &self.ours;
        let others: Vec<_> =
            self.installed.keys().filter(|name| *name != ours).map(|name| format!("`{name}`")).collect();
        if others.is_empty() {
            return None;
        }
        let found =
            format!("this client locks in the schema `{ours}`, and there are also locks in {}", others.join(", "));
        let found = Finding::ok("schemas", found);
        Some(if self.twin().is_some() {
            found
                .matters(Severity::Risk, "clients with different schemas do not exclude each other")
                .change("give all URLs the same `schema` (Prisma adds one), and drop the other set as docs/stores/postgres.md#schemas says")
        } else {
            found
        })
    }

    /// Warns of a second set of locks, and of older functions.
    pub(crate) fn warn(&self) {
        let older = (self.functions == Some(Age::Older)).then(older_functions);
        for finding in self.finding().into_iter().chain(older).filter(Finding::is_problem) {
            tracing::warn!("{finding}");
        }
    }

    /// Changes the advice for a schema without locks, where a migration could make a second set by mistake.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        let ours = &self.ours;
        if failure.kind != ErrorKind::Misconfigured
            || failure.cause != Cause::Other
            || self.installed.contains_key(ours)
        {
            return failure;
        }

        let other = match self.twin() {
            None if ours == DEFAULT => self.installed.keys().next().map(String::as_str),
            None if ours == "public" || self.installed.contains_key(DEFAULT) => Some(DEFAULT),
            twin => twin,
        };
        match other {
            Some(other) => failure.advise(self.how_to_share(other)),
            None => failure,
        }
    }
}
