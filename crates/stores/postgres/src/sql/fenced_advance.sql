-- The source of fencepost_advance_rows, the first step of a fenced transaction. It gives each named row the fence of its
-- lease, which shuts out earlier holders once the transaction has committed.
--
-- $1  the call as JSON, which docs/reference/fenced-transactions.md describes
-- $2  the caller's search_path
--
-- It returns the call with the array `advanced`, which tells fenced_check.sql what it has to find. Each entry has the
-- fields of a named row, those of fenced_describe.sql, the `count` of its rows, and their xmin in `writers`. After
-- the shortcut, it also has the key's column and value in `shortcut`.
DECLARE
    callers_path ALIAS FOR $2;
    call        jsonb := $1;
    usual_wait  text := current_setting('lock_timeout');
    wait_ms     int := call ->> 'wait_ms';
    began       timestamptz;
    entries     jsonb[];
    entry       jsonb;
    expected    text;
    missing_ok  boolean;
    shape       jsonb;
    shaped_for  jsonb;
    row_key     text[]; -- the columns by which the check finds the rows again, unless it uses the named key
    key_columns text[];
    columns     text[];
    seen        record;
    is_complete boolean;
    key_name    text;
    key_values  jsonb;
    is_usual    boolean;
    statement   text;
    row_count   bigint;
    row_fence   bigint;
    row_writer  xid;
    advanced    jsonb[] := '{}';
    unused      text;   -- an assignment is several times faster than PERFORM
BEGIN
    IF jsonb_typeof(call) = 'array' THEN
        call := jsonb_build_object('rows', call);
    END IF;
    -- The advance takes its turn too, or its row locks could deadlock with the work of another call under the lease.
    IF coalesce((call ->> 'shares_lease')::boolean, true) THEN
        PERFORM @schema@.fencepost_begin_work((call || '{"on_commit": "allow"}')::text, callers_path);
    END IF;
    IF wait_ms IS NOT NULL THEN
        unused := set_config('lock_timeout', greatest(wait_ms, 1)::text, true); -- 0 would mean no limit
    END IF;
    -- The user's triggers can skip our updates by this setting. Writes of other triggers have another depth.
    unused := set_config('fencepost.advancing', pg_trigger_depth()::text, true);

    -- All holders use one order, so that they don't deadlock. A single row saves the query, which is costly to start.
    entries := ARRAY[call #> '{rows,0}'];
    IF jsonb_array_length(call -> 'rows') <> 1 THEN
        entries := ARRAY(SELECT value FROM jsonb_array_elements(call -> 'rows')
            ORDER BY value ->> 'lock' COLLATE "C", value ->> 'table' COLLATE "C", value ->> 'key' COLLATE "C");
    END IF;
    FOREACH entry IN ARRAY entries LOOP
        CONTINUE WHEN (entry - 'lock' - 'fence' = '{}') IS NOT FALSE; -- a lease without a named row
        entry := '{"column": "fence"}' || entry;
        began := clock_timestamp();
        expected := coalesce(entry ->> 'expect', 'one');
        missing_ok := coalesce((entry ->> 'missing_ok')::boolean, false);
        IF (entry ->> 'table' <> '' AND entry ->> 'column' <> '' AND jsonb_typeof(entry -> 'key') = 'object' AND entry -> 'key' <> '{}'
            AND expected IN ('one', 'any', 'each')) IS NOT TRUE
        THEN
            RAISE EXCEPTION 'a row under % has no table, fence column or key, or an unknown `expect`', entry ->> 'lock'
                USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid', HINT = 'name it as in "table": "orders", "key": {"id": 1001}';
        END IF;

        IF jsonb_build_array(entry -> 'table', entry -> 'schema') IS DISTINCT FROM shaped_for THEN
            shaped_for := jsonb_build_array(entry -> 'table', entry -> 'schema');
            shape := @schema@.fencepost_describe_rows(entry, callers_path);
        END IF;
        entry := entry || shape;
        IF shape -> 'may_be_strict' = 'false' THEN
            RAISE SQLSTATE 'FP014';
        END IF;

        unused := set_config('fencepost.fence',
            format(E'%s:%s:advance\n%s\t%2$s', txid_current(), (entry ->> 'fence')::bigint, entry ->> 'lock'), true);

        -- A shortcut for the usual case, one row of a plain table, named by one column. It halves the cost, and decides
        -- nothing else: if it doesn't find just that row with our fence, the steps below repeat the update and say why.
        key_name := jsonb_path_query_first(entry -> 'key', '$.keyvalue()') ->> 'key';
        key_values := '[]' || (entry -> 'key' -> key_name);
        is_usual := shape @> '{"shows_writer": true, "can_trust_returning": true}' AND (entry -> 'key') - key_name = '{}'
            AND jsonb_array_length(key_values) = 1 AND key_values ->> 0 NOT LIKE '(%';
        IF is_usual AND expected <> 'one' THEN
            SELECT pg_get_indexdef(indexrelid, 1, false) = quote_ident(key_name) INTO is_usual
            FROM pg_index WHERE indrelid = (shape ->> 'relation')::oid AND indisprimary AND indnkeyatts = 1;
        END IF;
        IF is_usual THEN
            statement := format('UPDATE %s SET %2$I = %2$I WHERE %I IN (%L) RETURNING %2$I, xmin',
                (shape ->> 'relation')::oid::regclass, entry ->> 'column', key_name, key_values ->> 0);
            unused := set_config('search_path', callers_path, true);
            EXECUTE statement INTO row_fence, row_writer;
            GET DIAGNOSTICS row_count = ROW_COUNT;
            unused := pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
            IF row_count = 1 AND row_fence = (entry ->> 'fence')::bigint THEN
                advanced := advanced || (entry || jsonb_build_object(
                    'count', 1, 'writers', ARRAY[row_writer::text], 'shortcut', ARRAY[key_name, key_values ->> 0]));
                CONTINUE;
            END IF;
        END IF;

        -- Other rows can come to match a condition, or a key that is missing now, and would then hide the loss of a row
        -- that the work has read. So the check needs the keys of the rows that we find.
        row_key := NULL;
        key_columns := NULL;
        IF expected <> 'one' THEN
            key_columns := ARRAY(SELECT jsonb_object_keys(entry -> 'key'));
            SELECT array_agg(attname::text ORDER BY array_position(conkey, attnum)) INTO row_key
            FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
            WHERE conrelid = (shape ->> 'relation')::oid AND contype = 'p'
            HAVING bool_and(has_column_privilege(attrelid, attnum, 'SELECT'));
            IF missing_ok THEN
                row_key := coalesce(row_key, key_columns);
            ELSIF row_key = key_columns AND cardinality(row_key) = 1 THEN
                row_key := NULL;
            END IF;
            key_columns := key_columns || row_key;
        END IF;

        IF shape -> 'can_trust_returning' = 'false' THEN
            PERFORM FROM @schema@.fencepost_visit_rows(entry, 'touch', NULL, callers_path);
        END IF;
        SELECT count(*), min(fence) AS lowest, max(fence) AS highest, array_agg(DISTINCT writer::text) AS writers, array_agg(key) AS keys
        INTO seen FROM @schema@.fencepost_visit_rows(
            entry, CASE WHEN shape -> 'can_trust_returning' = 'true' THEN 'advance' ELSE 'lock' END, key_columns, callers_path);

        is_complete := seen.count > 0;
        IF expected = 'each' THEN
            SELECT is_complete AND bool_and((SELECT count(DISTINCT key -> name) FROM unnest(seen.keys) AS key)
                >= (SELECT count(DISTINCT value) FROM jsonb_array_elements_text('[]' || given)))
            INTO is_complete FROM jsonb_each(entry -> 'key') AS part (name, given);
        END IF;
        IF expected = 'one' AND seen.count > 1 THEN
            RAISE EXCEPTION 'several rows of % have this key', entry ->> 'table'
                USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid', HINT = 'name a unique one';
        ELSIF seen.lowest < (entry ->> 'fence')::bigint THEN
            RAISE SQLSTATE 'FP014';
        ELSIF seen.highest > (entry ->> 'fence')::bigint THEN
            RAISE EXCEPTION 'the fence % is stale: this row of % has seen %', entry ->> 'fence', entry ->> 'table', seen.highest
                USING ERRCODE = 'FP002', CONSTRAINT = 'fencepost_stale', DETAIL = seen.highest::text;
        ELSIF NOT (is_complete OR missing_ok) THEN
            RAISE EXCEPTION 'a named row of % under % does not exist or is hidden', entry ->> 'table', entry ->> 'lock'
                USING ERRCODE = 'FP013', CONSTRAINT = 'fencepost_missing_row', DETAIL = entry ->> 'lock',
                HINT = 'allow a missing row only if the work may create it; with row-level security, set the tenant in '
                    'the transaction of the advance too';
        END IF;

        entry := entry || jsonb_build_object('writers', seen.writers);
        IF row_key IS NULL THEN
            advanced := advanced || (entry || jsonb_build_object('count', seen.count));
            CONTINUE;
        ELSIF missing_ok THEN
            advanced := advanced || (entry || '{"count": 0}'); -- for the rows that appear during the work
        END IF;
        -- One entry for all rows whose keys differ only in the last column.
        entry := entry - 'key' - 'missing_ok';
        advanced := advanced || ARRAY(
            SELECT entry || jsonb_build_object('count', count(*), 'key', others || jsonb_build_object(last, jsonb_agg(key -> last)))
            FROM unnest(seen.keys) AS key, unnest(row_key[cardinality(row_key):]) AS last,
                LATERAL (SELECT coalesce(jsonb_object_agg(name, key -> name), '{}') FROM unnest(row_key) AS name WHERE name <> last) AS rest (others)
            GROUP BY others, last);
    END LOOP;

    IF cardinality(advanced) = 0 THEN
        RAISE EXCEPTION 'the call names no row'
            USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid', HINT = 'give each row a lock, a fence, a table and a key';
    END IF;
    unused := set_config('fencepost.advancing', '', true) || set_config('lock_timeout', usual_wait, true);
    RETURN call || jsonb_build_object('advanced', advanced);
EXCEPTION
    WHEN lock_not_available THEN
        -- A NOWAIT in a user's trigger has the same code, but comes at once.
        IF clock_timestamp() - began >= wait_ms * interval '1 ms' THEN
            RAISE EXCEPTION 'another transaction, probably that of a paused holder, has locked a row of % under %',
                entry ->> 'table', entry ->> 'lock'
                USING ERRCODE = 'FP017', CONSTRAINT = 'fencepost_busy', DETAIL = entry ->> 'lock',
                HINT = 'set idle_in_transaction_session_timeout, so that the server ends such transactions';
        END IF;
        RAISE;
    WHEN undefined_column OR SQLSTATE 'FP014' THEN
        columns := ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = (shape ->> 'relation')::oid);
        IF SQLSTATE = 'FP014' OR entry ->> 'column' <> ALL (columns) THEN
            RAISE EXCEPTION '% is not a strict table of this release with the fence column %, so it would accept a late write',
                entry ->> 'table', entry ->> 'column'
                USING ERRCODE = 'FP014', CONSTRAINT = 'fencepost_not_strict',
                HINT = format('run `fencepost fence-table --strict %s`', entry ->> 'table');
        ELSIF (entry -> 'key') - columns <> '{}' THEN
            RAISE EXCEPTION '% in %', SQLERRM, entry ->> 'table'
                USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid',
                HINT = 'name the key''s columns as the database spells them, and not as your ORM does';
        END IF;
        RAISE; -- from a user's trigger
END
