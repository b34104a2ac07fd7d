//! Finds out whether a strict table is up to date, without waiting for the transactions that use it.
//!
//! # Design
//!
//! **The client compares the text of each trigger with its own.** SQL cannot create a trigger on a condition, so the
//! script itself cannot skip that step. Rejected: a version in a comment or a table, which would still be there after
//! somebody has dropped or edited a trigger.

use super::{
    definers::has_lost_definer,
    schema::{attempt, triggers_of},
    script::Script,
};
use crate::{connection::Connection, failure::Failure, receipt::column};

/// MySQL's triggers need `performance_schema`, and this call fails without it. MariaDB skips the call, which would wait
/// there for a dump that locks all tables.
const PROBE: &str = "/*!80029 CALL fencepost_set_fence(1) */";

/// A trigger as the server lists it.
pub(super) struct Trigger {
    pub(super) name: String,
    /// As in `BEFORE UPDATE`.
    event: String,
    pub(super) body: String,
}

/// Whether an installation would change nothing, and refuse nothing.
pub(super) async fn is_up_to_date(
    connection: &Connection,
    script: &Script<'_>,
    triggers: &[Trigger],
) -> Result<bool, Failure> {
    Ok(has_current_definitions(connection, script, triggers).await?
        && !has_lost_definer(connection, script).await?
        && shows_transactions(connection).await?)
}

/// The part of [`is_up_to_date`] that only reads the catalog.
pub(super) async fn has_current_definitions(
    connection: &Connection,
    script: &Script<'_>,
    triggers: &[Trigger],
) -> Result<bool, Failure> {
    Ok(has_our_triggers(triggers, script) && !connection.call(script.is_prepared()).await?.rows.is_empty())
}

/// Each of our triggers must run last for its event, as it does after an installation, so that it sees the final row.
fn has_our_triggers(installed: &[Trigger], script: &Script<'_>) -> bool {
    let is_installed = |(name, create): &(String, String)| {
        let Some((head, body)) = create.split_once(" FOR EACH ROW\n") else { return false };
        let last = installed.iter().rfind(|trigger| head.contains(&format!("`{name}` {} ON ", trigger.event)));
        last.is_some_and(|last| last.name == *name && words(&last.body).eq(words(body)))
    };
    let obsolete = script.obsolete_triggers();
    script.final_triggers().iter().all(is_installed)
        && !installed.iter().any(|trigger| obsolete.contains(&trigger.name))
}

/// The words of a trigger without its comments, which the `mysql` program can strip, and without the prefixes of its
/// strings, which the server omits from its listing.
fn words(body: &str) -> impl Iterator<Item = &str> {
    let code = body.lines().filter_map(|line| line.split("-- ").next());
    code.flat_map(str::split_whitespace).map(|word| word.trim_end_matches("_utf8mb4")).filter(|word| !word.is_empty())
}

/// The triggers of the table, in the order in which they run.
pub(super) async fn read_triggers(connection: &Connection, table: &str) -> Result<Vec<Trigger>, Failure> {
    let query = format!(
        "SELECT trigger_name, CONCAT(action_timing, ' ', event_manipulation), action_statement {} ORDER BY action_order",
        triggers_of(table)
    );
    let answer = connection.call(query).await?;
    answer
        .rows
        .iter()
        .map(|row| Ok(Trigger { name: column(row, 0)?, event: column(row, 1)?, body: column(row, 2)? }))
        .collect()
}

async fn shows_transactions(connection: &Connection) -> Result<bool, Failure> {
    Ok(attempt(connection, PROBE).await?.is_none())
}
