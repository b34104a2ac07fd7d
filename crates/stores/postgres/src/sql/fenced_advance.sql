-- The source of fencepost_advance_rows, the first step of a fenced transaction. It gives each named row the fence of its
-- lease, which shuts out earlier holders once the transaction has committed.
--
-- $1  the call as JSON, which docs/reference/fenced-transactions.md describes
-- $2  the caller's search_path
--
-- It returns the call with the array `advanced`, which tells fenced_check.sql what it has to find. Each entry has the
-- fields of a named row, and these:
--     relation      the table's oid, so that the check finds it even if the work changes the search_path
--     shows_writer  whether the caller can read xmin. A view or a column grant hides it.
--     is_lockable   false for a view that only its triggers make updatable
--     count         the number of rows
--     writers       their xmin
DECLARE
    callers_path ALIAS FOR $2;
    call        jsonb := $1;
    usual_wait  text := current_setting('lock_timeout');
    began       timestamptz;
    entry       jsonb;
    expected    text;
    quoted      text;
    described   text;   -- the table of `shape`
    relation    oid;
    shape       record;
    primary_key text[];
    key_columns text[];
    seen        record;
    is_complete boolean;
    advanced    jsonb[] := '{}';
    unused      text;   -- an assignment is several times faster than PERFORM
BEGIN
    IF jsonb_typeof(call) = 'array' THEN
        call := jsonb_build_object('rows', call);
    END IF;
    -- The advance takes its turn too, or its row locks could deadlock with the work of another call under the lease.
    IF call -> 'shares_lease' = 'false' IS NOT TRUE THEN
        PERFORM @schema@.fencepost_begin_work((call || '{"on_commit": "allow"}')::text, callers_path);
    END IF;
    unused := set_config('lock_timeout', coalesce(call ->> 'wait_ms', usual_wait), true);
    -- The user's triggers can skip our updates by this setting. Writes of other triggers have another depth.
    unused := set_config('fencepost.advancing', pg_trigger_depth()::text, true);

    -- All holders use one order, so that they don't deadlock.
    FOR entry IN
        SELECT '{"column": "fence"}' || value FROM jsonb_array_elements(call -> 'rows') WHERE value ? 'table'
        ORDER BY value ->> 'lock' COLLATE "C", value ->> 'table' COLLATE "C", value ->> 'key' COLLATE "C"
    LOOP
        began := clock_timestamp();
        expected := coalesce(entry ->> 'expect', 'one');
        IF (jsonb_typeof(entry -> 'key') = 'object' AND entry -> 'key' <> '{}' AND expected IN ('one', 'any', 'each')) IS NOT TRUE THEN
            RAISE EXCEPTION 'a row of % has no key, or an unknown `expect`', entry ->> 'table'
                USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid', HINT = 'name it as in "key": {"id": 1001}';
        END IF;

        quoted := CASE WHEN entry ? 'schema' THEN concat_ws('.', quote_ident(entry ->> 'schema'), quote_ident(entry ->> 'table'))
            ELSE '"' || regexp_replace(replace(entry ->> 'table', '"', '""'), '[.]', '"."') || '"' END;
        IF quoted = described IS NOT TRUE THEN
            described := quoted;
            unused := set_config('search_path', callers_path, true);
            relation := pg_catalog.to_regclass(quoted);
            unused := pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
            SELECT relkind IN ('r', 'p') AND has_table_privilege(oid, 'SELECT') AS shows_writer,
                relkind <> 'v' OR pg_relation_is_updatable(oid, false) & 4 = 4 AS is_lockable,
                -- For a view or a parent, only the update can tell. The triggers of 0.1.2, which ignore the names of
                -- locks, lack this setting.
                relkind <> 'r' OR relhassubclass OR EXISTS (
                    SELECT FROM pg_trigger WHERE tgrelid = relation AND tgname = 'fencepost_before'
                        AND (SELECT 'jit=off' = ANY (proconfig) FROM pg_proc WHERE pg_proc.oid = tgfoid)
                ) AS may_be_strict,
                -- A user's trigger can skip a row, or change it again. In tgtype, 16 stands for UPDATE.
                relkind = 'r' AND NOT (relhasrules OR relhassubclass) AND NOT EXISTS (
                    SELECT FROM pg_trigger WHERE tgrelid = relation AND tgtype & 16 = 16 AND NOT tgisinternal
                        AND tgname NOT IN ('fencepost_before', 'fencepost_after')
                ) AS can_trust_returning
            INTO shape FROM pg_class WHERE oid = relation;
            IF NOT FOUND THEN
                RAISE EXCEPTION 'the table % does not exist', entry ->> 'table'
                    USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid',
                    HINT = 'name the table as the database spells it, and not as your ORM does';
            ELSIF NOT shape.may_be_strict THEN
                RAISE SQLSTATE 'FP014';
            END IF;
        END IF;
        entry := entry || jsonb_build_object('relation', relation, 'shows_writer', shape.shows_writer, 'is_lockable', shape.is_lockable);

        -- Other rows can come to match a condition, and would then hide the loss of a named one. So we need their keys.
        primary_key := NULL;
        key_columns := NULL;
        IF expected <> 'one' THEN
            SELECT array_agg(attname::text) INTO primary_key
            FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
            WHERE conrelid = relation AND contype = 'p' AND entry -> 'missing_ok' = 'true' IS NOT TRUE
            HAVING bool_and(has_column_privilege(attrelid, attnum, 'SELECT')) AND NOT bool_and(entry -> 'key' ? attname);
            IF primary_key IS NOT NULL OR expected = 'each' AND jsonb_path_exists(entry, '$.key.*[1]') THEN
                key_columns := ARRAY(SELECT jsonb_object_keys(entry -> 'key')) || primary_key;
            END IF;
        END IF;

        unused := set_config('fencepost.fence',
            format(E'%s:%s:advance\n%s\t%2$s', txid_current(), (entry ->> 'fence')::bigint, entry ->> 'lock'), true);
        IF NOT shape.can_trust_returning THEN
            PERFORM FROM @schema@.fencepost_visit_rows(entry, 'touch', NULL, callers_path);
        END IF;
        SELECT count(*), min(fence) AS lowest, max(fence) AS highest, array_agg(DISTINCT writer::text) AS writers, array_agg(key) AS keys
        INTO seen FROM @schema@.fencepost_visit_rows(
            entry, CASE WHEN shape.can_trust_returning THEN 'advance' ELSE 'lock' END, key_columns, callers_path);

        is_complete := seen.count > 0;
        IF expected = 'each' AND key_columns IS NOT NULL THEN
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
        ELSIF NOT is_complete AND entry -> 'missing_ok' = 'true' IS NOT TRUE THEN
            RAISE EXCEPTION 'a named row of % under % does not exist or is hidden', entry ->> 'table', entry ->> 'lock'
                USING ERRCODE = 'FP013', CONSTRAINT = 'fencepost_missing_row', DETAIL = entry ->> 'lock',
                HINT = 'allow a missing row only if the work may create it; with row-level security, set the tenant in '
                    'the transaction of the advance too';
        END IF;

        entry := entry || jsonb_build_object('count', seen.count, 'writers', seen.writers);
        IF primary_key IS NULL THEN
            advanced := advanced || entry;
        ELSE
            -- One entry for all rows whose keys differ only in the first column.
            advanced := advanced || ARRAY(
                SELECT entry || jsonb_build_object('count', count(*),
                    'key', others || jsonb_build_object(primary_key[1], jsonb_agg(key -> primary_key[1])))
                FROM unnest(seen.keys) AS key,
                    LATERAL (SELECT coalesce(jsonb_object_agg(name, key -> name), '{}') FROM unnest(primary_key[2:]) AS name) AS rest (others)
                GROUP BY others);
        END IF;
    END LOOP;

    IF entry IS NULL THEN
        RAISE EXCEPTION 'the call names no row'
            USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid', HINT = 'give each row a lock, a fence, a table and a key';
    END IF;
    unused := set_config('fencepost.advancing', '', true) || set_config('lock_timeout', usual_wait, true);
    RETURN call || jsonb_build_object('advanced', advanced);
EXCEPTION
    WHEN lock_not_available THEN
        -- A NOWAIT in a user's trigger has the same code, but comes at once.
        IF clock_timestamp() - began >= (call ->> 'wait_ms')::float * interval '1 ms' THEN
            RAISE EXCEPTION 'another transaction, probably that of a paused holder, has locked a row of % under %',
                entry ->> 'table', entry ->> 'lock'
                USING ERRCODE = 'FP017', CONSTRAINT = 'fencepost_busy', DETAIL = entry ->> 'lock',
                HINT = 'set idle_in_transaction_session_timeout, so that the server ends such transactions';
        END IF;
        RAISE;
    WHEN undefined_column OR SQLSTATE 'FP014' THEN
        key_columns := ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = relation);
        IF SQLSTATE = 'FP014' OR entry ->> 'column' <> ALL (key_columns) THEN
            RAISE EXCEPTION '% is not a strict table of this release with the fence column %, so it would accept a late write',
                entry ->> 'table', entry ->> 'column'
                USING ERRCODE = 'FP014', CONSTRAINT = 'fencepost_not_strict',
                HINT = format('run `fencepost fence-table --strict %s`', entry ->> 'table');
        ELSIF (entry -> 'key') - key_columns <> '{}' THEN
            RAISE EXCEPTION '% in %', SQLERRM, entry ->> 'table'
                USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid',
                HINT = 'name the key''s columns as the database spells them, and not as your ORM does';
        END IF;
        RAISE; -- from a user's trigger
END
