-- The schemas in which clients look for the functions of fenced transactions: that of the table or view that they name.
-- A view counts only if it shows the fence column.
-- All names are qualified, since strict_warnings.sql also runs it with the role's search_path.
WITH RECURSIVE family (id) AS (
    SELECT CAST({target} AS pg_catalog.oid)
    UNION SELECT inhrelid FROM pg_catalog.pg_inherits JOIN family ON inhparent OPERATOR(pg_catalog.=) id
), named (id) AS (
    TABLE family
    UNION SELECT ev_class FROM named JOIN pg_catalog.pg_depend ON refobjid OPERATOR(pg_catalog.=) id
        JOIN pg_catalog.pg_rewrite ON pg_rewrite.oid OPERATOR(pg_catalog.=) objid
    WHERE classid OPERATOR(pg_catalog.=) CAST(CAST('pg_catalog.pg_rewrite' AS pg_catalog.regclass) AS pg_catalog.oid)
)
SELECT DISTINCT relnamespace FROM named JOIN pg_catalog.pg_class ON pg_class.oid OPERATOR(pg_catalog.=) id
WHERE relpersistence OPERATOR(pg_catalog.<>) 't' AND relkind OPERATOR(pg_catalog.<>) 'm' AND (
    id OPERATOR(pg_catalog.=) ANY (TABLE family) OR EXISTS (
        SELECT FROM pg_catalog.pg_attribute WHERE attrelid OPERATOR(pg_catalog.=) id AND attname OPERATOR(pg_catalog.=) {column}
    )
)
