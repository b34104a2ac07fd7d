-- The source of fencepost_check_rows, the last statement before the commit. Triggers don't see reads, so it locks the named
-- rows, and fails if a newer holder has reached one since the advance. Otherwise it lifts the guard of fenced_begin.sql.
--
-- $1  what fenced_advance.sql has returned; null if the guard calls it, because the work is committing unchecked
-- $2  the caller's search_path
--
-- It returns null if the rows prove the leases. Otherwise it returns a JSON object with a reason for each lock that the
-- store has to confirm, since no newer holder can have existed while the store still has the lease:
--     gone     a row is deleted
--     changed  somebody has written a row, and the table has given no verdict
--     new      a row was missing, and so has had no fence during the work
--     hidden   a row has our fence, but doesn't show its writer, and another lock can issue the same number
DECLARE
    callers_path ALIAS FOR $2;
    call        jsonb := $1;
    guard       refcursor := 'fencepost_' || coalesce(call ->> 'on_commit', 'fail') || '_commit';
    has_guard   boolean := EXISTS (SELECT FROM pg_cursors WHERE name = guard::text);
    entries     jsonb;
    entry       jsonb;
    own_fence   bigint;
    -- A row that the work inserts can have the fence of the first lease.
    first_fence bigint := call #>> '{rows,0,fence}';
    all_fences  bigint[];
    missing_ok  boolean;
    seen        record;
    has_verdict boolean;
    doubt       text;
    doubts      jsonb;
    statement   text;
    row_count   bigint;
    row_fence   bigint;
    row_writer  xid;
    unused      text;
BEGIN
    IF call IS NULL THEN
        RAISE EXCEPTION 'the work has tried to commit before its rows were checked, which has rolled it back'
            USING ERRCODE = 'FP016', CONSTRAINT = 'fencepost_unchecked',
            HINT = 'leave the commit to `fenced`, or in plain SQL, call fencepost_check_rows first';
    ELSIF jsonb_typeof(call -> 'advanced') IS DISTINCT FROM 'array' THEN
        RAISE EXCEPTION 'the check does not know which rows were advanced'
            USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid', HINT = 'pass it the result of fencepost_advance_rows';
    ELSIF guard::text = 'fencepost_fail_commit' AND NOT has_guard THEN
        RAISE EXCEPTION 'the work has ended its transaction, so its earlier statements were rolled back, and any later ones ran outside it'
            USING ERRCODE = 'FP016', CONSTRAINT = 'fencepost_unchecked',
            HINT = 'leave that to `fenced`, or in plain SQL, call fencepost_begin_work after BEGIN';
    END IF;

    entries := call -> 'advanced';
    FOR place IN 0 .. jsonb_array_length(entries) - 1 LOOP
        entry := entries -> place;
        own_fence := entry ->> 'fence';

        -- The shortcut of fenced_advance.sql. It passes only a row that the steps below would pass without a doubt.
        IF entry ? 'shortcut' THEN
            statement := format('SELECT %I, xmin FROM %s WHERE %I IN (%L) FOR NO KEY UPDATE',
                entry ->> 'column', (entry ->> 'relation')::oid::regclass, entry #>> '{shortcut,0}', entry #>> '{shortcut,1}');
            unused := set_config('search_path', callers_path, true);
            EXECUTE statement INTO row_fence, row_writer;
            GET DIAGNOSTICS row_count = ROW_COUNT;
            unused := pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
            CONTINUE WHEN row_count = 1 AND row_fence = own_fence
                AND (entry -> 'writers' ? row_writer::text OR txid_status(txid_current() - age(row_writer)) = 'in progress');
        END IF;

        missing_ok := coalesce((entry ->> 'missing_ok')::boolean, false);
        SELECT count(*), bool_and(is_unchanged OR is_written_here) AS are_ours,
            max(fence) FILTER (WHERE fence NOT IN (own_fence, first_fence)) AS foreign_fence
        INTO seen FROM @schema@.fencepost_visit_rows(entry, 'lock', NULL, callers_path), LATERAL (
            SELECT fence = own_fence AND (writer IS NULL OR entry -> 'writers' ? writer::text) AS is_unchanged,
                -- A query sees no uncommitted rows of others, so a writer in progress is this transaction or one of its
                -- savepoints. The subtraction widens xmin to 64 bits. With a bypass, a row keeps the fence of another holder.
                CASE WHEN fence IN (own_fence, first_fence) THEN txid_status(txid_current() - age(writer)) END
                    IS NOT DISTINCT FROM 'in progress' AS is_written_here
        ) AS state;

        has_verdict := true;
        IF NOT seen.are_ours OR seen.count > (entry ->> 'count')::bigint THEN
            IF all_fences IS NULL THEN
                all_fences := ARRAY(SELECT value ->> 'fence' FROM jsonb_array_elements(call -> 'rows'));
                -- The work may have replaced its leases by a bypass.
                PERFORM @schema@.fencepost_begin_work(
                    jsonb_build_object('rows', call -> 'rows', 'on_commit', 'allow', 'shares_lease', false)::text, callers_path);
            END IF;
            -- A row that an earlier holder has inserted meanwhile keeps our fence, so that this holder cannot write it again.
            has_verdict := @schema@.fencepost_judge_rows(entry, all_fences, missing_ok AND NOT seen.are_ours, callers_path)
                OR seen.are_ours;
        END IF;
        IF NOT has_verdict AND seen.foreign_fence > own_fence THEN
            RAISE EXCEPTION 'the fence % is stale: this row of % has seen %', own_fence, entry ->> 'table', seen.foreign_fence
                USING ERRCODE = 'FP002', CONSTRAINT = 'fencepost_stale', DETAIL = seen.foreign_fence::text;
        ELSIF NOT has_verdict AND seen.foreign_fence = 0 AND missing_ok THEN
            RAISE EXCEPTION '% is not a strict table, so it would accept a late write', entry ->> 'table'
                USING ERRCODE = 'FP014', CONSTRAINT = 'fencepost_not_strict',
                HINT = format('run `fencepost fence-table --strict %s`', entry ->> 'table');
        END IF;

        -- Only the guard knows `own_keys`, the rows that this transaction has locked, and so may have deleted itself.
        IF seen.count < (entry ->> 'count')::bigint AND entry ? 'own_keys' THEN
            SELECT count(*) INTO seen.count FROM (
                SELECT key FROM @schema@.fencepost_visit_rows(entry, 'read', ARRAY(SELECT jsonb_object_keys(entry -> 'key')), callers_path)
                UNION SELECT jsonb_array_elements(entry -> 'own_keys')
            ) AS accounted;
        END IF;

        doubt := CASE
            WHEN seen.count < (entry ->> 'count')::bigint THEN 'gone'
            WHEN NOT has_verdict THEN 'changed'
            WHEN missing_ok AND entry -> 'count' = '0' THEN 'new'
            WHEN entry -> 'shows_writer' = 'false' THEN 'hidden'
        END;
        IF doubt IN ('gone', 'changed') AND NOT coalesce((call ->> 'can_ask_store')::boolean, false) THEN
            RAISE EXCEPTION 'a named row of % is %, and only the store could tell whether a newer holder has done that', entry ->> 'table', doubt
                USING ERRCODE = 'FP012', CONSTRAINT = 'fencepost_deleted_row',
                HINT = 'leave the commit to `fenced`, or in plain SQL, check the rows before you delete one';
        END IF;
        -- A client can accept 'hidden' while its store is unreachable, so that reason must not replace another.
        IF doubt IS NOT NULL AND coalesce(doubts ->> (entry ->> 'lock'), 'hidden') = 'hidden' THEN
            doubts := coalesce(doubts, '{}') || jsonb_build_object(entry ->> 'lock', doubt);
        END IF;
    END LOOP;

    -- Last, because a rollback to a savepoint would not open the guard again.
    IF has_guard THEN
        CLOSE guard;
    END IF;
    RETURN doubts;
END
