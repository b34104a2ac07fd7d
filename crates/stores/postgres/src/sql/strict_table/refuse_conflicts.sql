-- Refuses a change that would replace the checks of a newer release, or those of a parent or child. The table is locked by
-- now, so no other installation can come in between.
IF EXISTS (SELECT FROM pg_proc WHERE oid = to_regprocedure(tombstones || '()') AND starts_with(prosrc, '-- Revision ')) THEN
    RAISE invalid_table_definition
        USING MESSAGE = format('%s is not changed: a newer release of Fencepost has fenced it', target),
        HINT = 'make this change with that release';
ELSIF relatives.strict_parent IS NOT NULL THEN
    RAISE invalid_table_definition USING MESSAGE = format('%s is not changed: it is part of %s', target, relatives.strict_parent),
        HINT = 'fence that table instead, which also covers its children';
ELSIF relatives.strict_child IS NOT NULL THEN
    RAISE invalid_table_definition
        USING MESSAGE = format('%s is not changed: its child %s has other checks, and would lose their fences', target, relatives.strict_child),
        HINT = 'while nobody writes to that table, run `fencepost fence-table --strict --remove` on it, and then run this again';
-- Of a former child and its parent, only the table whose name the function has may change it.
ELSIF relatives.outsider IS NOT NULL AND NOT existing.has_own_name THEN
    RAISE invalid_table_definition
        USING MESSAGE = format('%s is not changed: it still shares its checks with %s', target, relatives.outsider),
        HINT = 'run `fencepost fence-table --strict --remove` on the former child, and then run this again';
END IF;
