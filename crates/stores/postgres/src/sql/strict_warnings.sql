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
