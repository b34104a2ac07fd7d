-- Returns a row if the table has a trigger of a strict table, and that trigger keeps the fences in this column.
-- All names are qualified, since it runs with the role's search_path.
SELECT FROM pg_catalog.pg_trigger JOIN pg_catalog.pg_proc ON pg_proc.oid OPERATOR(pg_catalog.=) tgfoid
WHERE tgrelid OPERATOR(pg_catalog.=) pg_catalog.to_regclass({table})
    AND tgname OPERATOR(pg_catalog.=) ANY (ARRAY['fencepost_before', 'fencepost_after'])
    AND pg_catalog.strpos(prosrc, pg_catalog.format('seen := OLD.%I;', {column})) OPERATOR(pg_catalog.>) 0
