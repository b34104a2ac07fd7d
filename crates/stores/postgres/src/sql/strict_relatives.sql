    -- A step of strict_table.sql and strict_table_removal.sql, after `target` is locked. It sets `relatives` to the other
    -- tables that a change to `target` or to the function `tombstones` would affect. A field is null if there is none.
    WITH RECURSIVE ancestors (id, depth) AS (
        SELECT inhparent, 1 FROM pg_inherits WHERE inhrelid = target
        UNION SELECT inhparent, depth + 1 FROM pg_inherits JOIN ancestors ON inhrelid = id
    ), family (id) AS (
        SELECT target::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
    ), triggers (id, checks_rows, is_ours) AS (
        SELECT tgrelid, tgname <> 'fencepost_truncate', tgfoid IS NOT DISTINCT FROM to_regprocedure(tombstones || '()')
        FROM pg_trigger WHERE tgname IN ('fencepost_before', 'fencepost_after', 'fencepost_truncate')
    )
    SELECT
        -- The target with all its partitions and children.
        ARRAY(SELECT id FROM family) AS family,
        -- The highest ancestor that is strict, and the highest that uses the same function as the target.
        (SELECT id::regclass FROM ancestors JOIN triggers USING (id) WHERE checks_rows ORDER BY depth DESC LIMIT 1) AS strict_parent,
        (SELECT id::regclass FROM ancestors JOIN triggers USING (id) WHERE is_ours ORDER BY depth DESC LIMIT 1) AS covering_parent,
        -- A child that was fenced on its own, or through another parent.
        (SELECT id::regclass FROM family JOIN triggers USING (id) WHERE checks_rows AND NOT is_ours AND id <> target LIMIT 1) AS strict_child,
        -- After `NO INHERIT`, the function still checks the rows of both tables.
        (SELECT id::regclass FROM triggers WHERE checks_rows AND is_ours AND id NOT IN (TABLE family) LIMIT 1) AS outsider
    INTO relatives;
