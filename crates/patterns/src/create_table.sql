-- Creates a table of requests, with the index that `clean.sql` needs, unless it exists.
--
-- Hosts can run it at the same time, and so can a role that may only use the table. Rejected: IF NOT EXISTS, which fails
-- in both cases, and for the index would wait for all open transactions at each start.
DO $$
BEGIN
    CREATE TABLE {table} ({columns});
    CREATE INDEX ON {table} (kept_until);
EXCEPTION
    WHEN duplicate_table OR duplicate_object OR unique_violation THEN
        PERFORM CAST('{table}' AS pg_catalog.regclass);
    WHEN insufficient_privilege THEN
        IF pg_catalog.to_regclass('{table}') IS NULL THEN
            RAISE;
        END IF;
END $$
