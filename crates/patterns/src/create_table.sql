-- Creates one of our tables in the user's schema, by the statements in {definition}, unless it exists.
--
-- Supabase's default privileges can open each new table to `anon`, the role of requests without a login, so we take that
-- grant back. A table that exists keeps its grants.
--
-- Hosts can run it at the same time, and so can a role that may only use the table. Rejected: IF NOT EXISTS, which fails
-- in both cases, and for an index would wait for all open transactions.
DO $$
BEGIN
    {definition};
    IF pg_catalog.to_regrole('anon') IS NOT NULL THEN
        REVOKE ALL ON {table} FROM anon;
    END IF;
EXCEPTION
    WHEN duplicate_table OR duplicate_object OR unique_violation THEN
        PERFORM CAST('{table}' AS pg_catalog.regclass);
    WHEN insufficient_privilege THEN
        IF pg_catalog.to_regclass('{table}') IS NULL THEN
            RAISE;
        END IF;
END $$
