-- Returns a row with a `warning` for the user's log if the table lacks the index that `clean.sql` needs.
--
-- We don't build it ourselves, because that would block all calls meanwhile, and CONCURRENTLY cannot run in a transaction.
SELECT 'the table {table} has no index on kept_until, so each removal of expired keys reads all of it; run this outside a '
    OPERATOR(pg_catalog.||) 'transaction: CREATE INDEX CONCURRENTLY ON {table} (kept_until)' AS warning
WHERE NOT EXISTS (
    SELECT FROM pg_catalog.pg_index, pg_catalog.pg_attribute
    WHERE indrelid OPERATOR(pg_catalog.=) CAST('{table}' AS pg_catalog.regclass) AND indisvalid
        AND attrelid OPERATOR(pg_catalog.=) indrelid AND attnum OPERATOR(pg_catalog.=) indkey[0]
        AND attname OPERATOR(pg_catalog.=) 'kept_until'
)
