//! How many connections the server allows, and how many of them are in use.

use fencepost_core::diagnosis::{Finding, Severity};

use crate::{
    failure::{self, Failure},
    session::Session,
};

/// The limit on connections that is closest to being reached.
pub(crate) struct Room {
    /// Whose limit it is: the server's, the role's or the database's.
    limit: String,
    used: i64,
    allowed: i64,
    /// How many of the used connections are Fencepost's.
    ours: i64,
}

impl Room {
    pub(crate) async fn read(session: &Session) -> Result<Self, Failure> {
        let rows = session.query_text(include_str!("sql/room.sql"), &[]).await?;
        let room = rows.first().and_then(|row| {
            let number = |column: usize| row.try_get(column).ok();
            Some(Self { limit: row.try_get(0).ok()?, used: number(1)?, allowed: number(2)?, ours: number(3)? })
        });
        room.ok_or_else(failure::unexpected_answer)
    }

    /// Whether more than three quarters are in use. The rest is for the application, and for other clients' first
    /// connections.
    pub(crate) fn is_scarce(&self) -> bool {
        self.used * 4 > self.allowed * 3
    }

    pub(crate) fn finding(&self) -> Finding {
        let Self { limit, used, allowed, ours } = self;
        let found = Finding::ok("connections", format!("{used} of {allowed} in use ({limit}), {ours} by Fencepost"));
        if self.is_scarce() {
            found
                .matters(
                    Severity::Risk,
                    "a full server refuses new clients, and a holder that must connect again loses its lease",
                )
                .change("raise the limit, lower `idle_timeout`, or connect through a pooler or `fencepost serve`")
        } else {
            found
        }
    }
}
