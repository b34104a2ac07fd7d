//! Finds a second set of locks in one database (C3). Prisma's URLs name the application's schema with `?schema=`, and
//! for Fencepost the same option chooses the locks.
//!
//! # Design
//!
//! **The option keeps its meaning, and the clients of both sets warn.** Rejected: ignoring `schema=public`, since
//! older clients would go on locking there.

use std::collections::BTreeMap;

use fencepost_core::{
    diagnosis::{Finding, Severity},
    error::ErrorKind,
};

use crate::{
    failure::{self, Cause, Failure},
    session::Session,
    stamp::{Age, older_functions},
    statements::FUNCTIONS,
};

const DEFAULT: &str = "fencepost";

pub(crate) struct Schemas {
    ours: String,
    /// Each schema with locks, and whether it also holds an application's own tables.
    installed: BTreeMap<String, bool>,
    /// The functions in our schema; `None` if it has none.
    pub(crate) functions: Option<Age>,
}

impl Schemas {
    pub(crate) async fn read(session: &Session) -> Result<Self, Failure> {
        let rows = session.query_text(include_str!("sql/schemas.sql"), &[]).await?;
        let installed: Option<_> = rows.iter().map(|row| row.try_get(0).ok().zip(row.try_get(1).ok())).collect();
        let ours = rows.iter().find(|row| row.try_get(0).is_ok_and(|name: &str| name == session.schema));
        let functions = ours.map(|row| Age::of(row.try_get(2).ok(), &FUNCTIONS));
        Ok(Self {
            ours: session.schema.clone(),
            installed: installed.ok_or_else(failure::unexpected_answer)?,
            functions,
        })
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
        let is_copied = self.installed.iter().any(|(name, of_app)| *of_app && (name == ours || ours == DEFAULT));
        Some(if is_copied {
            found
                .matters(Severity::Risk, "clients with different schemas do not exclude each other")
                .change("give all URLs the same `schema` (Prisma adds one), then drop the unused tables and functions")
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

        match self.installed.keys().next() {
            Some(other) if ours == DEFAULT => failure.advise(format!(
                "add `schema={other}` to the URL to share the locks that this database has; for separate locks, run \
                 `fencepost migrate --store URL`"
            )),
            _ if ours == "public" || self.installed.contains_key(DEFAULT) => failure.advise(format!(
                "remove `schema={ours}` from a URL that was copied from Prisma; for separate locks, name an empty \
                 schema and run `fencepost migrate --store URL`"
            )),
            _ => failure,
        }
    }
}
