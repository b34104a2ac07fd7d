-- The source of fencepost_visit_rows, which sends a fenced transaction's statements on the user's rows, except for the
-- shortcut of fenced_advance.sql and fenced_check.sql. It is also the source of fencepost_read_rows, which is STABLE, and
-- so sees the rows as the snapshot of its caller has them.
--
-- $1  an entry of `advanced`, as fenced_advance.sql describes it
-- $2  'touch'    updates the rows without changing a value, so that the table checks and sets their fences
--     'advance'  does the same, and returns the rows
--     'lock'     returns the rows, and keeps others from changing them
--     'read'     only returns them
-- $3  the columns to return in `key`, as a JSON object of texts
-- $4  the caller's search_path. The statement runs with it, because the user's triggers may need it, and so that a key
--     is compared as in the user's own queries, where a type such as citext has an operator of its own.
--
-- `writer` and `locker` are xmin and xmax, or null if a view or a column grant hides those.
DECLARE
    entry        ALIAS FOR $1;
    action       ALIAS FOR $2;
    key_columns  ALIAS FOR $3;
    callers_path ALIAS FOR $4;
    target    regclass := (entry ->> 'relation')::oid;
    returns_rows boolean := action <> 'touch';
    condition text;
    results   text;
    statement text;
BEGIN
    -- Appending to '[]' turns a single value into a list. A literal gets its column's type by itself, except for a
    -- composite type, for which it needs the CASE.
    SELECT string_agg(CASE WHEN list IS NULL THEN 'false' ELSE format('%I IN (%s)', name, list) END, ' AND ') INTO condition
    FROM jsonb_each(entry -> 'key') AS part (name, given),
        LATERAL (
            SELECT string_agg(format(CASE WHEN value LIKE '(%' THEN 'CASE WHEN false THEN %I ELSE %L END' ELSE '%2$L' END, name, value), ', ')
            FROM jsonb_array_elements_text('[]' || given)
        ) AS listed (list);

    results := format('coalesce(%I, 0)::bigint, %s, ', entry ->> 'column', CASE WHEN entry -> 'shows_writer' = 'true'
        THEN 'xmin, xmax' ELSE 'NULL::pg_catalog.xid, NULL::pg_catalog.xid' END);
    IF key_columns IS NULL THEN
        results := results || 'NULL::pg_catalog.jsonb';
    ELSE
        SELECT format('%spg_catalog.jsonb_build_object(%s)', results, string_agg(format('%1$L, pg_catalog.concat(%1$I)', name), ', '))
        INTO results FROM unnest(key_columns) AS name;
    END IF;

    IF action IN ('touch', 'advance') THEN
        statement := format('UPDATE %s SET %2$I = %2$I WHERE %s', target, entry ->> 'column', condition)
            || CASE action WHEN 'advance' THEN ' RETURNING ' || results ELSE '' END;
    ELSE
        -- FOR UPDATE would also wait for a paused holder that has only referred to the row by a foreign key.
        statement := format('SELECT %s FROM %s WHERE %s', results, target, condition)
            || CASE WHEN action = 'lock' AND entry -> 'is_lockable' = 'true' THEN ' FOR NO KEY UPDATE' ELSE '' END;
    END IF;

    -- The function's own SET ends this change. Nothing below may use an operator, which would be looked up in that path.
    callers_path := set_config('search_path', callers_path, true);
    IF returns_rows THEN
        RETURN QUERY EXECUTE statement;
    ELSE
        EXECUTE statement;
    END IF;
END
