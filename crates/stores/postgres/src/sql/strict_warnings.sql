-- Returns a row for each reason why the triggers cannot protect a strict table completely: the reason and its cure.
-- All names are qualified, since it also runs by itself, with the role's search_path.
SELECT 'the primary key is DEFERRABLE, so a row can accept a stale fence after a statement has swapped keys; '
    'make the key NOT DEFERRABLE'
FROM pg_catalog.pg_constraint
WHERE conrelid OPERATOR(pg_catalog.=) {target} AND contype OPERATOR(pg_catalog.=) 'p' AND condeferrable
UNION ALL
SELECT pg_catalog.format('fencepost_set_fence uses the search_path of its caller, where another role could replace what '
    'it calls, and only its owner can update it; run `fence-table` once as %s', proowner::pg_catalog.regrole)
FROM pg_catalog.pg_proc JOIN pg_catalog.pg_class ON relnamespace OPERATOR(pg_catalog.=) pronamespace
WHERE pg_class.oid OPERATOR(pg_catalog.=) {target} AND proname OPERATOR(pg_catalog.=) 'fencepost_set_fence'
    AND proconfig IS NULL AND NOT pg_catalog.pg_has_role(proowner, 'USAGE')
UNION ALL
SELECT 'the primary key is WITHOUT OVERLAPS, so a stale holder can insert a deleted row again with another period; '
    'use transaction locks for this table, or name a row of another strict table to which these rows belong'
FROM pg_catalog.pg_index WHERE indrelid OPERATOR(pg_catalog.=) {target} AND indisprimary AND indisexclusion
UNION ALL
-- In tgtype, 16 stands for UPDATE. A trigger with a list of columns ignores the fence, and a built-in one has no effects.
SELECT DISTINCT pg_catalog.format('the trigger %I also runs when a fenced transaction advances a row, and its effects stay '
    'even if the work fails; to skip those updates, give it the condition '
    '`WHEN (current_setting(''fencepost.advancing'', true) IS DISTINCT FROM pg_trigger_depth()::text)`', tgname)
FROM pg_catalog.pg_trigger JOIN pg_catalog.pg_proc ON pg_proc.oid OPERATOR(pg_catalog.=) tgfoid
WHERE tgrelid OPERATOR(pg_catalog.=) ANY (
        WITH RECURSIVE family (id) AS (
            SELECT CAST({target} AS pg_catalog.oid)
            UNION SELECT inhrelid FROM pg_catalog.pg_inherits JOIN family ON inhparent OPERATOR(pg_catalog.=) id
        ) TABLE family
    )
    AND (tgtype OPERATOR(pg_catalog.&) '16') OPERATOR(pg_catalog.<>) '0' AND tgenabled OPERATOR(pg_catalog.=) ANY ('{{O,A}}')
    AND tgattr::pg_catalog.text OPERATOR(pg_catalog.=) '' AND NOT pg_catalog.starts_with(tgname, 'fencepost_')
    AND pronamespace::pg_catalog.regnamespace::pg_catalog.text OPERATOR(pg_catalog.<>) 'pg_catalog'
    -- pg_get_triggerdef would wait for a lock on the table, so this looks for the setting's name in the stored condition.
    AND pg_catalog.strpos(pg_catalog.concat(tgqual), '{advancing}') OPERATOR(pg_catalog.=) 0
UNION ALL
SELECT pg_catalog.format('clients cannot name its views or children in the schema %s, because this role may not create '
    'functions there; run `fence-table` once as a role that may', id::pg_catalog.regnamespace)
FROM (
{schemas}) AS schemas (id)
WHERE NOT (pg_catalog.has_schema_privilege(id, 'CREATE') AND pg_catalog.has_schema_privilege(id, 'USAGE')) AND NOT EXISTS (
    SELECT FROM pg_catalog.pg_proc WHERE pronamespace OPERATOR(pg_catalog.=) id AND proname OPERATOR(pg_catalog.=) 'fencepost_advance_rows'
)
UNION ALL
-- refuse_strangers.sql refuses such functions for a new table. A table that is strict already has to get its refresh.
SELECT DISTINCT pg_catalog.format('the functions of fenced transactions in the schema %s belong to the role %s, which could '
    'change what its writers run; have an administrator give them to %s with `ALTER FUNCTION ... OWNER TO`',
    id::pg_catalog.regnamespace, proowner::pg_catalog.regrole, nspowner::pg_catalog.regrole)
FROM (
{schemas}) AS schemas (id)
    JOIN pg_catalog.pg_namespace AS n ON n.oid OPERATOR(pg_catalog.=) id
    JOIN pg_catalog.pg_proc ON pronamespace OPERATOR(pg_catalog.=) id AND proname OPERATOR(pg_catalog.~) '^fencepost_(begin_work|[a-z]+_rows)$'
    JOIN pg_catalog.pg_class AS t ON t.oid OPERATOR(pg_catalog.=) {target}
    JOIN pg_catalog.pg_database ON datname OPERATOR(pg_catalog.=) pg_catalog.current_database()
WHERE NOT (pg_catalog.pg_has_role(proowner, current_user, 'MEMBER') OR pg_catalog.pg_has_role(proowner, relowner, 'MEMBER')
    OR pg_catalog.pg_has_role(proowner, nspowner, 'MEMBER') OR pg_catalog.pg_has_role(proowner, datdba, 'MEMBER'))
