-- Returns a row if the table has a trigger of a strict table, and that trigger keeps the fences in this column.
SELECT FROM pg_catalog.pg_trigger JOIN pg_catalog.pg_proc ON pg_proc.oid = tgfoid
WHERE tgrelid = pg_catalog.to_regclass({table}) AND tgname IN ('fencepost_before', 'fencepost_after')
    AND pg_catalog.strpos(prosrc, pg_catalog.format('seen := OLD.%I;', {column})) > 0
