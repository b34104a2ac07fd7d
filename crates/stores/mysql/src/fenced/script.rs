//! Fills the names of a strict table into the SQL that installs it.

use std::collections::BTreeSet;

use fencepost_core::fence::pattern::LockPattern;

use super::schema::{quoted, text};

/// The endings of the triggers' names, in the order of `strict_triggers.sql`. The trigger that gives new rows a lock
/// comes last, since the older triggers that it replaces would change a row's fence without its lock.
const TRIGGERS: [&str; 5] = ["update", "delete", "updated", "inserted", "insert"];

/// The further ending of the copy that stands in for a trigger while the installation replaces it.
const COPY: &str = "_2";

/// An older installation that was interrupted can have left these triggers, which reject all writes.
const LEFT_BY_0_1_3: [&str; 3] = ["no_insert", "no_update", "no_delete"];

const PROCEDURES: &str = include_str!("../sql/strict_procedures.sql");

/// The lowest and the highest hash of a lock, which `strict_earlier_fences.sql` reserves.
const LOWEST_HASH: &str = "REPEAT(X'00', 32)";
const HIGHEST_HASH: &str = "REPEAT(X'FF', 32)";

/// Rejects a fence without a name in a table that declares its locks. It may be another lock's, and lock the right one
/// out.
const UNNAMED: &str = "SIGNAL SQLSTATE '45FP5' SET MESSAGE_TEXT = 'the fence names no lock, and this table demands one; CALL fencepost_add_fence(LOCK, FENCE), or upgrade the client'";

/// The names and settings of one strict table. The names are not quoted yet.
pub(super) struct Script<'a> {
    pub(super) table: &'a str,
    pub(super) column: &'a str,
    pub(super) key: Vec<&'a str>,
    pub(super) lock: Option<&'a LockPattern>,
    /// Whether to refuse a table that has a declared lock, which these triggers would lose.
    pub(super) keeps_lock: bool,
    pub(super) prefix: String,
    /// The weaker trigger of old releases. It has to go, since it would keep an administrator from lowering a fence.
    pub(super) basic_trigger: String,
}

/// The expressions with which a trigger checks a key. MariaDB sets up all variables of a trigger for each row, also
/// those of branches that it does not take. With variables in place of these expressions, a large update took twice as
/// long.
struct Check<'a> {
    /// `OLD` or `NEW`: the row that has the key.
    row: &'a str,
    /// Whether the key has a tombstone, and not a row.
    is_buried: bool,
    /// Whether the lock of its fence has advanced the row.
    kept: &'a str,
    declared: &'a str,
    /// The lock that has the row after the write.
    chosen: &'a str,
    /// The fence of the write. It is null while the transaction bypasses the check.
    stated: &'a str,
}

impl Script<'_> {
    /// The statements that add the routines, columns and tables.
    pub(super) fn preparation(&self) -> Vec<String> {
        [PROCEDURES, &self.tables()].into_iter().flat_map(statements).collect()
    }

    /// The statements that add the triggers or replace them. After each one, the table still checks all writes.
    pub(super) fn replacement(&self) -> Vec<String> {
        // Another installation could drop the copies while this one relies on them.
        let mut all = vec![format!("DO GET_LOCK('{}', 60)", self.prefix)];
        all.extend(statements(&self.triggers("IF NOT EXISTS ", COPY)));
        for (name, create) in TRIGGERS.iter().zip(statements(&self.triggers("", ""))) {
            all.extend([self.drop_trigger(name), create]);
        }
        all.push(format!("DROP TRIGGER IF EXISTS {}", quoted(&self.basic_trigger)));
        all.extend(self.drop_temporary_triggers());
        all.push(format!("DO RELEASE_LOCK('{}')", self.prefix));
        all
    }

    /// A query that returns a row if the [`preparation`](Self::preparation) has nothing to do.
    pub(super) fn is_prepared(&self) -> String {
        let mut columns = BTreeSet::from([text("fencepost_lock"), text("fencepost_advanced")]);
        columns.extend(self.lock.iter().flat_map(|lock| lock.parts(|_| String::new(), text)));
        columns.remove("");
        let heads = PROCEDURES.lines().filter(|line| line.starts_with("CREATE") && line.contains("PROCEDURE"));
        let procedures: Vec<_> =
            heads.filter_map(|head| head.split('(').next()?.rsplit(' ').next()).map(text).collect();

        format!(
            include_str!("../sql/strict_is_prepared.sql"),
            problems = self.problems().trim_end(),
            table_text = text(self.table),
            column_text = text(self.column),
            prefix = self.prefix,
            column_count = columns.len(),
            columns = Vec::from_iter(columns).join(", "),
            procedure_count = procedures.len(),
            procedures = procedures.join(", "),
        )
    }

    /// The name of each trigger, and the statement that creates it.
    pub(super) fn final_triggers(&self) -> Vec<(String, String)> {
        let names = TRIGGERS.iter().map(|name| format!("{}_{name}", self.prefix));
        names.zip(statements(&self.triggers("", ""))).collect()
    }

    /// Whether the trigger is one of this strict table.
    pub(super) fn has_trigger(&self, name: &str) -> bool {
        TRIGGERS.iter().any(|ending| name == format!("{}_{ending}", self.prefix))
    }

    /// The names of the triggers that the [`replacement`](Self::replacement) drops for good.
    pub(super) fn obsolete_triggers(&self) -> Vec<String> {
        let temporary = temporary_triggers().map(|name| format!("{}_{name}", self.prefix));
        temporary.chain([self.basic_trigger.clone()]).collect()
    }

    pub(super) fn removal(&self) -> Vec<String> {
        let prefix = &self.prefix;
        let tables = format!("DROP TABLE IF EXISTS `{prefix}_guard`, `{prefix}_deleted`, `{prefix}_former`");
        self.drop_temporary_triggers().chain(TRIGGERS.map(|name| self.drop_trigger(name))).chain([tables]).collect()
    }

    fn drop_temporary_triggers(&self) -> impl Iterator<Item = String> {
        temporary_triggers().map(|name| self.drop_trigger(&name))
    }

    fn drop_trigger(&self, name: &str) -> String {
        format!("DROP TRIGGER IF EXISTS `{}_{name}`", self.prefix)
    }

    fn tables(&self) -> String {
        format!(
            include_str!("../sql/strict_table.sql"),
            table = quoted(self.table),
            table_text = text(self.table),
            column = quoted(self.column),
            column_text = text(self.column),
            key = self.list(|name, _| name),
            problems = self.problems().trim_end(),
            key_as_columns = self.list(|name, place| format!("{name} AS key_{place}")),
            key_columns = self.key_columns(),
            prefix = self.prefix,
            old_lock = self.lock_of("OLD"),
        )
    }

    fn problems(&self) -> String {
        format!(
            include_str!("../sql/strict_problems.sql"),
            table_text = text(self.table),
            key_text = text(&self.key.join(".")),
            keeps_lock = self.keeps_lock,
            prefix = self.prefix,
        )
    }

    fn triggers(&self, if_missing: &str, ending: &str) -> String {
        format!(
            include_str!("../sql/strict_triggers.sql"),
            table = quoted(self.table),
            column = quoted(self.column),
            key_columns = self.key_columns(),
            old_key = self.key_of("OLD"),
            new_key = self.key_of("NEW"),
            old_lock = self.lock_of("OLD"),
            new_lock = self.lock_of("NEW"),
            prefix = self.prefix,
            if_missing = if_missing,
            ending = ending,
            keeping = "@fencepost_advancing OR OLD.fencepost_advanced AND seen_lock <=> chosen",
            unnamed = UNNAMED,
            declared_fence = fence_of("declared"),
            check_row = self.check_row().trim_end(),
            take_tombstone = self.take_tombstone().trim_end(),
            move_row = self.move_row().trim_end(),
        )
    }

    fn check_row(&self) -> String {
        let row = Check {
            row: "OLD",
            is_buried: false,
            kept: "(seen_lock IS NOT NULL AND OLD.fencepost_advanced)",
            declared: "declared",
            chosen: "chosen",
            stated: "stated",
        };
        format!(
            include_str!("../sql/strict_check_row.sql"),
            column = quoted(self.column),
            old_lock = self.lock_of("OLD"),
            seen_lock_fence = fence_of("seen_lock"),
            unnamed = UNNAMED,
            chosen_fence = fence_of("chosen"),
            earlier_fences = self.earlier_fences(&row).trim_end(),
        )
    }

    fn take_tombstone(&self) -> String {
        let tombstone = Check {
            row: "NEW",
            is_buried: true,
            kept: "kept",
            declared: &self.lock_of("NEW"),
            chosen: "NEW.fencepost_lock",
            stated: &format!("IF(@fencepost_stated IS NULL, NULL, NEW.{})", quoted(self.column)),
        };
        format!(
            include_str!("../sql/strict_take_tombstone.sql"),
            is_new_key = self.is_key_of("NEW"),
            key_columns = self.key_columns(),
            new_key = self.key_of("NEW"),
            prefix = self.prefix,
            earlier_fences = self.earlier_fences(&tombstone).trim_end(),
        )
    }

    fn move_row(&self) -> String {
        format!(
            include_str!("../sql/strict_move.sql"),
            is_old_key = self.is_key_of("OLD"),
            unnamed = LOWEST_HASH,
            advancers = HIGHEST_HASH,
            column = quoted(self.column),
            key_columns = self.key_columns(),
            old_key = self.key_of("OLD"),
            new_key = self.key_of("NEW"),
            prefix = self.prefix,
        )
    }

    fn earlier_fences(&self, check: &Check<'_>) -> String {
        format!(
            include_str!("../sql/strict_earlier_fences.sql"),
            unnamed = LOWEST_HASH,
            advancers = HIGHEST_HASH,
            key_columns = self.key_columns(),
            former = format_args!("`{}_former`", self.prefix),
            key = self.key_of(check.row),
            is_key = self.is_key_of(check.row),
            buried = check.is_buried,
            kept = check.kept,
            declared = check.declared,
            chosen = check.chosen,
            stated = check.stated,
        )
    }

    /// An expression for the declared lock of a row. It is null if there is none, or if one of its columns is null.
    fn lock_of(&self, row: &str) -> String {
        let Some(lock) = self.lock else { return "NULL".to_owned() };
        let parts = lock.parts(|part| utf8(&text(part)), |column| name_part(&format!("{row}.{}", quoted(column))));
        format!("CONCAT({})", parts.join(", "))
    }

    fn key_of(&self, row: &str) -> String {
        self.list(|name, _| format!("{row}.{name}"))
    }

    /// The condition for the row's records. With `(a, b) = (x, y)`, MariaDB would scan and lock all of them to change
    /// one.
    fn is_key_of(&self, row: &str) -> String {
        let parts = self.key.iter().zip(1..).map(|(name, place)| format!("key_{place} = {row}.{}", quoted(name)));
        parts.collect::<Vec<_>>().join(" AND ")
    }

    /// The columns for the key in Fencepost's own tables.
    fn key_columns(&self) -> String {
        self.list(|_, place| format!("key_{place}"))
    }

    fn list(&self, part: impl Fn(String, usize) -> String) -> String {
        self.key.iter().zip(1..).map(|(name, place)| part(quoted(name), place)).collect::<Vec<_>>().join(", ")
    }
}

/// The endings of the names of triggers that only an interrupted installation leaves behind.
fn temporary_triggers() -> impl Iterator<Item = String> {
    TRIGGERS.iter().map(|name| format!("{name}{COPY}")).chain(LEFT_BY_0_1_3.map(str::to_owned))
}

fn statements(script: &str) -> Vec<String> {
    script.split_terminator(" //\n").map(|part| part.trim().to_owned()).collect()
}

/// An expression for a column as a part of a lock's name. Binary strings need not be UTF-8, so they become hexadecimal.
fn name_part(column: &str) -> String {
    // Without `CONCAT`, numbers and dates would count as binary too.
    let hexadecimal = utf8(&format!("LOWER(HEX({column}))"));
    format!("IF(CHARSET(CONCAT(_utf8mb4 '', {column})) = 'binary', {hexadecimal}, {})", utf8(column))
}

fn utf8(value: &str) -> String {
    format!("CAST(CONVERT({value} USING utf8mb4) AS BINARY)")
}

/// An expression for the transaction's fence of the lock in this variable. It is null if the transaction does not hold
/// it.
fn fence_of(lock: &str) -> String {
    let held = "CAST(@fencepost_held AS BINARY)";
    let start = format!("CONCAT(X'0A', {lock}, X'09')");
    format!(
        "IF(LOCATE({start}, {held}), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX({held}, {start}, -1), X'0A', 1) AS SIGNED), NULL)"
    )
}
