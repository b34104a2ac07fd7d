//! Puts the SQL that installs or removes a strict table together from its files. `strict_table.sql` has the outline.

use fencepost_core::fence::pattern::LockPattern;

const FIND_RELATIVES: &str = include_str!("../sql/strict_relatives.sql");

/// What the user has said about a strict table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Declaration {
    /// The quoted name, with its schema if the user has named one.
    pub(super) table: String,
    pub(super) column: String,
    pub(super) lock: Option<LockPattern>,
    /// Whether an earlier declaration stays, because the caller has neither replaced nor removed it.
    pub(super) keeps_lock: bool,
}

pub(super) fn install(table: &Declaration) -> String {
    let check_declared_lock = format!(
        include_str!("../sql/strict_table/check_declared_lock.sql"),
        keeps_lock = table.keeps_lock,
        lock_columns = lock_columns(table),
    );
    let warn = format!(include_str!("../sql/strict_table/warn.sql"), warnings = find_warnings(table, "target"));
    let trigger = format!(
        include_str!("../sql/strict_trigger.sql"),
        earlier_fences = include_str!("../sql/strict_earlier_fences.sql"),
    );
    let fill_trigger_function =
        format!(include_str!("../sql/strict_table/fill_trigger_function.sql"), trigger = trigger);
    let list_transaction_functions = format!(
        include_str!("../sql/strict_table/list_transaction_functions.sql"),
        schemas = find_schemas(table, "target"),
        advance = include_str!("../sql/fenced_advance.sql"),
        begin = include_str!("../sql/fenced_begin.sql"),
        check = include_str!("../sql/fenced_check.sql"),
        describe = include_str!("../sql/fenced_describe.sql"),
        judge = include_str!("../sql/fenced_judge.sql"),
        own = include_str!("../sql/fenced_own.sql"),
        rows = include_str!("../sql/fenced_rows.sql"),
    );

    block(&format!(
        include_str!("../sql/strict_table.sql"),
        table = literal(&table.table),
        column = literal(&table.column),
        old_lock = literal(&lock_of(table, "OLD")),
        new_lock = literal(&lock_of(table, "NEW")),
        find_names = include_str!("../sql/strict_table/find_names.sql"),
        read_key = include_str!("../sql/strict_table/read_key.sql"),
        check_declared_lock = check_declared_lock,
        warn = warn,
        fill_trigger_function = fill_trigger_function,
        list_writer_functions = include_str!("../sql/strict_table/list_writer_functions.sql"),
        list_transaction_functions = list_transaction_functions,
        is_up_to_date = include_str!("../sql/strict_table/is_up_to_date.sql"),
        lock_table = include_str!("../sql/strict_table/lock_table.sql"),
        find_relatives = FIND_RELATIVES,
        refuse_conflicts = include_str!("../sql/strict_table/refuse_conflicts.sql"),
        create_side_tables = include_str!("../sql/strict_table/create_side_tables.sql"),
        create_functions = include_str!("../sql/strict_table/create_functions.sql"),
        create_triggers = include_str!("../sql/strict_table/create_triggers.sql"),
        refuse_strangers = include_str!("../sql/strict_table/refuse_strangers.sql"),
    ))
}

pub(super) fn removal(table: &Declaration) -> String {
    block(&format!(
        include_str!("../sql/strict_table_removal.sql"),
        table = literal(&table.table),
        relatives = FIND_RELATIVES
    ))
}

/// `target` is an SQL expression for the table's id.
pub(super) fn find_warnings(table: &Declaration, target: &str) -> String {
    // The catalog stores the text of a trigger's condition as a list of bytes.
    let advancing: Vec<_> = "fencepost.advancing".bytes().map(|byte| byte.to_string()).collect();
    format!(
        include_str!("../sql/strict_warnings.sql"),
        target = target,
        schemas = find_schemas(table, target),
        advancing = advancing.join(" "),
    )
}

fn find_schemas(table: &Declaration, target: &str) -> String {
    format!(include_str!("../sql/strict_schemas.sql"), target = target, column = literal(&table.column))
}

/// The names of the columns in the declared lock, as a list of strings.
fn lock_columns(table: &Declaration) -> String {
    let parts = table.lock.iter().flat_map(|lock| lock.parts(|_| String::new(), literal));
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ")
}

/// An expression for the declared lock of a row. It is null if there is none, or if one of its columns is null.
fn lock_of(table: &Declaration, row: &str) -> String {
    let Some(lock) = &table.lock else { return "NULL::text".to_owned() };
    let parts = lock.parts(literal, |column| format!("{row}.{}::text", quoted(column)));
    format!("(({}) COLLATE \"C\")", parts.join(" || "))
}

fn block(body: &str) -> String {
    format!("DO $fencepost$\n{body}$fencepost$")
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes text as an SQL string. The result has no dollar sign, so a name cannot end the [`block`] around it.
pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''").replace('$', r"\x24"))
}
