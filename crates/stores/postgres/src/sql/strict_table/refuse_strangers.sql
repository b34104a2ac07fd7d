-- For a table that was not strict, refuses objects with our names that belong to a stranger. CREATE OR REPLACE keeps the
-- owner, who could later change what the table's writers run, or its fences.
-- An earlier check would miss an object that is created while the installation waits for the table.
--
-- A role is no stranger if it can act as the installer, or as the owner of the table, its schema or the database.
--
-- The hint gives the shared functions to the schema's owner, whom every table accepts. The table's own objects go to
-- the installer, since its trigger function runs as its owner and writes to the side tables.
DECLARE
    stranger pg_catalog.record;
BEGIN
    SELECT min(format('%s belongs to the role %s', object, owner::regrole)) AS example,
        string_agg(format('ALTER %s %s OWNER TO %s;', kind, object,
            CASE WHEN is_shared THEN nspowner::regrole::text ELSE quote_ident(current_user) END), ' ' ORDER BY object) AS remedy
    INTO stranger
    FROM (
        SELECT 'FUNCTION', oid::regprocedure::text, proowner, proname !~ '^fencepost_deleted_' FROM pg_proc
        WHERE oid = to_regprocedure(tombstones || '()')
            OR pronamespace = existing.home
                AND proname ~ '^fencepost_(set_fence|bypass_fence|advance|add_fence|begin_work|[a-z]+_rows)$'
        UNION ALL
        -- The refusal rolls back a side table that this installation has created for the owner of the other one.
        SELECT 'TABLE IF EXISTS', oid::regclass::text, relowner, false FROM pg_class
        WHERE oid IN (tombstones::regclass, former::regclass)
    ) AS used (kind, object, owner, is_shared), pg_class AS t, pg_namespace AS n, pg_database AS d
    WHERE t.oid = target AND n.oid = existing.home AND datname = current_database() AND NOT (
        pg_has_role(owner, current_user, 'MEMBER') OR pg_has_role(owner, relowner, 'MEMBER')
        OR pg_has_role(owner, nspowner, 'MEMBER') OR pg_has_role(owner, datdba, 'MEMBER')
    );
    IF stranger.example IS NOT NULL AND NOT existing.was_strict THEN
        RAISE invalid_table_definition USING
            MESSAGE = format('%s is not fenced: %s, which could then control its writes', target, stranger.example),
            HINT = format('move the table to a schema of its own, or if you trust that role, have an administrator run `%s`',
                stranger.remedy);
    END IF;
END;
