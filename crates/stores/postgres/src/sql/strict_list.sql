-- Returns the schema, the name, the fence column and the owner of each strict table. It reads only the catalog.
-- Partitions and children share the function of their parent, and are refreshed with it, so each function has one row.
-- All names are qualified, since it runs with the role's search_path.
SELECT DISTINCT ON (tgfoid) nspname::pg_catalog.text, relname::pg_catalog.text, attname::pg_catalog.text,
    pg_catalog.pg_get_userbyid(relowner)::pg_catalog.text
FROM pg_catalog.pg_trigger AS own
    JOIN pg_catalog.pg_proc ON pg_proc.oid OPERATOR(pg_catalog.=) tgfoid
    JOIN pg_catalog.pg_class ON pg_class.oid OPERATOR(pg_catalog.=) tgrelid
    JOIN pg_catalog.pg_namespace ON pg_namespace.oid OPERATOR(pg_catalog.=) relnamespace
    JOIN pg_catalog.pg_attribute ON attrelid OPERATOR(pg_catalog.=) tgrelid
WHERE tgname OPERATOR(pg_catalog.=) ANY (ARRAY['fencepost_before', 'fencepost_after'])
    AND relpersistence OPERATOR(pg_catalog.<>) 't'
    AND pg_catalog.strpos(prosrc, pg_catalog.format('seen := OLD.%I;', attname)) OPERATOR(pg_catalog.>) 0
    AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_inherits JOIN pg_catalog.pg_trigger AS parents ON parents.tgrelid OPERATOR(pg_catalog.=) inhparent
        WHERE inhrelid OPERATOR(pg_catalog.=) own.tgrelid AND parents.tgfoid OPERATOR(pg_catalog.=) own.tgfoid
    )
-- Of a former child and its parent, only the table whose name the function has may change it.
ORDER BY tgfoid, proname::pg_catalog.text OPERATOR(pg_catalog.<>) pg_catalog.concat('fencepost_deleted_', relname)
