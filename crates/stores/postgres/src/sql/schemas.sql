-- The schemas of this database that have Fencepost's functions, and the client's own. Needs no permissions on them.
--
-- $1  the client's schema
--
-- Returns the name of each, and whether it is an application's: `public`, or one that Prisma manages. The third column
-- is the stamp of its functions (see `stamp.rs`), and the fourth whether it has them.
SELECT n.nspname::pg_catalog.text, n.nspname OPERATOR(pg_catalog.=) 'public' OR EXISTS (
    SELECT FROM pg_catalog.pg_class AS c
    WHERE c.relname OPERATOR(pg_catalog.=) '_prisma_migrations' AND c.relnamespace OPERATOR(pg_catalog.=) n.oid
), (
    SELECT pg_catalog.substring(e.prosrc, '-- Functions of release([ -~]*)') FROM pg_catalog.pg_proc AS e
    WHERE e.proname OPERATOR(pg_catalog.=) 'find_epoch' AND e.pronamespace OPERATOR(pg_catalog.=) n.oid LIMIT 1
), f.oid IS NOT NULL
FROM pg_catalog.pg_namespace AS n LEFT JOIN pg_catalog.pg_proc AS f
    ON f.proname OPERATOR(pg_catalog.=) 'keep_fences' AND f.pronamespace OPERATOR(pg_catalog.=) n.oid
WHERE f.oid IS NOT NULL OR n.nspname::pg_catalog.text OPERATOR(pg_catalog.=) $1
