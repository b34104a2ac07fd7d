-- Prepares the advance of one named row: declares its lease, describes its table, and writes the row's statements.
-- It locks nothing and changes no row.
--
-- $1  a JSON object, as text
--     declaration  the text of `setting.rs` for the advance under the row's lock
--     table        TABLE or SCHEMA.TABLE, without quotes. An ORM passes its quoted name as `target` instead.
--     column       the fence column
--     key          the names of the key's columns, as an array
--     marker       the driver's form of a parameter, with %s for its number
--     wait         optional: the `lock_timeout` of this transaction
--     work         optional: a declaration to keep in the session's `fencepost.work`, for a request without parameters
--
-- It returns one row. The parameters of its three statements are the values of the key, in the order of `key`.
--     touch         updates the row without changing a value, so that the table checks and sets its fence
--     advance       does the same, and returns the columns of `read` if the table allows that. Otherwise run `read`.
--     read          locks the row. It returns at most two rows, with three bigints:
--                       fence    the row's fence, or 0
--                       version  the transaction that wrote the row last; null if a view or a column grant hides that
--                       is_own   1 if this transaction has written the row, and it has one of the declared fences
--     shows_writer  whether `version` can be read
--     The other columns serve a client whose ORM writes the statements.
--
-- FOR UPDATE would also wait for a paused holder that has only referred to the row by a foreign key.
-- A query sees no uncommitted rows of others, so a writer in progress is this transaction or one of its savepoints.
-- The bits of tgtype: 1 for each row, 2 before, 16 update. A user's trigger can skip a row, or change it again.
SELECT touch, shows_writer,
    CASE WHEN is_plain AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_trigger
        WHERE tgrelid OPERATOR(pg_catalog.=) relation AND (tgtype OPERATOR(pg_catalog.&) '18') OPERATOR(pg_catalog.=) 16
            AND NOT tgisinternal AND tgname OPERATOR(pg_catalog.<>) 'fencepost_after'
    ) THEN pg_catalog.concat(touch, ' RETURNING ', columns, '0::bigint AS is_own') ELSE touch END AS advance,
    pg_catalog.concat('SELECT ', columns, CASE WHEN shows_writer THEN pg_catalog.format(
        'CASE WHEN pg_catalog.strpos(pg_catalog.concat(pg_catalog.current_setting(''fencepost.fence''), E''\n''),
            pg_catalog.concat(E''\t'', %I, E''\n'')) OPERATOR(pg_catalog.=) 0 THEN 0
        WHEN pg_catalog.txid_status(pg_catalog.txid_current() OPERATOR(pg_catalog.-) pg_catalog.age(xmin))
            OPERATOR(pg_catalog.=) ''in progress'' THEN 1 ELSE 0 END', given.column) ELSE '0' END,
        '::bigint AS is_own FROM ', named.target, ' WHERE ', condition, ' LIMIT 2 FOR NO KEY UPDATE') AS read,
    relation, is_plain, pg_catalog.txid_current() AS transaction,
    pg_catalog.set_config('fencepost.fence', pg_catalog.concat(pg_catalog.txid_current(), declaration), true) AS fences,
    CASE WHEN wait IS NOT NULL THEN pg_catalog.set_config('lock_timeout', wait, true) END AS wait,
    CASE WHEN work IS NOT NULL THEN pg_catalog.set_config('fencepost.work', work, false) END AS work
FROM pg_catalog.json_to_record(CAST(CAST($1 AS pg_catalog.text) AS pg_catalog.json)) AS given (
        declaration pg_catalog.text, "table" pg_catalog.text, target pg_catalog.text, "column" pg_catalog.text,
        key pg_catalog.text[], marker pg_catalog.text, wait pg_catalog.text, work pg_catalog.text
    )
    CROSS JOIN coalesce(given.target, pg_catalog.concat(
        '"', pg_catalog.regexp_replace(pg_catalog.replace(given.table, '"', '""'), '[.]', '"."'), '"'
    )) AS named (target)
    LEFT JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) pg_catalog.to_regclass(named.target),
    LATERAL (
        SELECT c.oid AS relation,
            (relkind OPERATOR(pg_catalog.=) ANY ('{r,p}') AND pg_catalog.has_table_privilege(c.oid, 'SELECT')) IS TRUE
                AS shows_writer,
            (relkind OPERATOR(pg_catalog.=) 'r' AND NOT (relhasrules OR relhassubclass)) IS TRUE AS is_plain
    ) AS shape,
    LATERAL (
        SELECT pg_catalog.string_agg(
            pg_catalog.format('%I = %s', name, pg_catalog.format(marker, place)), ' AND ' ORDER BY place) AS condition
        FROM pg_catalog.unnest(key) WITH ORDINALITY AS part (name, place)
    ) AS keyed,
    LATERAL (
        SELECT pg_catalog.format('UPDATE %s SET %2$I = %2$I WHERE %s', named.target, given.column, condition) AS touch,
            pg_catalog.format('coalesce(%I, 0)::bigint AS fence, %s::bigint AS version, ', given.column,
                CASE WHEN shows_writer THEN 'xmin::pg_catalog.text' ELSE 'NULL' END) AS columns
    ) AS parts
