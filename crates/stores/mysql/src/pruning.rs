//! Deletes the rows of unused locks and of cells that have ended.
//!
//! # Design
//!
//! **The client reads a page, and deletes by primary key and version.** Rejected: one `DELETE` with a condition, which
//! locks every row that it scans, and so holds up renewals.

use std::time::Duration;

use fencepost_core::{
    cleanup::{Examined, Kind, STEP},
    clock::Sent,
    pruning::Pruning,
    record::KEPT_FOR,
};

use crate::{
    cells,
    client::Client,
    failure::{Failure, unless_conflict},
    receipt::{Row, column},
    statements::{self, COLUMNS, NOW, bytes},
};

pub(crate) async fn prune(client: &Client, pruning: &Pruning) -> Result<(), Failure> {
    for kind in [Kind::Lock, Kind::Cell] {
        let mut next = Some(Vec::new());
        while let Some(after) = next {
            let page = Page::read(client, kind, &after, pruning.older_than).await?;
            let counts = page.counts();
            let removed = if pruning.dry_run { counts.removed } else { page.delete_unused(client).await? };
            match kind {
                Kind::Lock => pruning.count_locks(counts.records, removed),
                Kind::Cell => pruning.count_cells(counts.records, removed),
            }
            next = page.next;
        }
    }
    Ok(())
}

pub(crate) fn table_of(kind: Kind) -> &'static str {
    match kind {
        Kind::Lock => "fencepost_locks",
        Kind::Cell => "fencepost_cells",
    }
}

/// Up to [`STEP`] rows of one table.
pub(crate) struct Page {
    kind: Kind,
    rows: usize,
    /// A condition for each unused row.
    unused: Vec<String>,
    /// The last name, unless the page is the last.
    pub(crate) next: Option<Vec<u8>>,
}

impl Page {
    /// Reads the rows whose names follow `after`. A lock counts as unused if its last grant is older than `age`.
    pub(crate) async fn read(client: &Client, kind: Kind, after: &[u8], age: Duration) -> Result<Self, Failure> {
        // The second column is the version.
        let columns = match kind {
            Kind::Lock => format!("{NOW}, {COLUMNS}"),
            Kind::Cell => {
                format!("NOT ({}) AND version < {NOW} - {}, version", cells::is_there(), KEPT_FOR.as_micros())
            }
        };

        let sent = Sent::now(&*client.clock);
        let is_unused = |row: &Row| match kind {
            Kind::Lock => statements::seen(row, sent).is_ok_and(|seen| seen.record.can_be_pruned(seen.now, age)),
            Kind::Cell => column(row, 0).unwrap_or(false),
        };

        let name = |row: &Row| column::<Vec<u8>>(row, row.len().saturating_sub(1));
        let from = from(client, kind);
        let query = format!("SELECT {columns}, name {from} AND name > {} ORDER BY name LIMIT {STEP}", bytes(after));
        let rows = client.connection.read(query).await?.rows;
        let mut unused = Vec::new();
        for row in rows.iter().filter(|row| is_unused(row)) {
            unused.push(format!("name = {} AND version = {}", bytes(name(row)?), column::<i64>(row, 1)?));
        }
        Ok(Self { kind, rows: rows.len(), unused, next: rows.get(STEP - 1).map(name).transpose()? })
    }

    /// The counts of a dry run.
    pub(crate) fn counts(&self) -> Examined {
        Examined { records: self.rows as u64, removed: self.unused.len() as u64, has_more: self.next.is_some() }
    }

    /// Deletes the unused rows that have not changed since, and returns their number.
    pub(crate) async fn delete_unused(&self, client: &Client) -> Result<u64, Failure> {
        if self.unused.is_empty() {
            return Ok(0);
        }
        let text = format!("DELETE {} AND ({})", from(client, self.kind), self.unused.join(" OR "));
        Ok(unless_conflict(client.connection.call(text).await)?.map_or(0, |reply| reply.changed))
    }
}

fn from(client: &Client, kind: Kind) -> String {
    format!("FROM {} WHERE namespace = {}", table_of(kind), bytes(client.namespace.as_str()))
}
