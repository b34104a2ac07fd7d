-- The source of fencepost_check_rows, the last statement before the commit. Triggers don't see reads, so it locks the named
-- rows, and fails if a newer holder has reached one since the advance. Otherwise it lifts the guard of fenced_begin.sql.
--
-- $1  what fenced_advance.sql has returned; null if the guard calls it, because the work is committing unchecked
-- $2  the caller's search_path
--
-- It returns null if the rows prove the leases. Otherwise it returns a JSON object with a reason for each lock that the
-- store has to confirm, since no newer holder can have existed while the store still has the lease:
--     gone    a row is deleted, or somebody has written it and the table has given no verdict
--     new     a row may have been missing, and so has had no fence during the work
--     hidden  a row has our fence, but doesn't show its writer, and another lock can issue the same number
DECLARE
    callers_path ALIAS FOR $2;
    call        jsonb := $1;
    guard       refcursor := 'fencepost_' || coalesce(call ->> 'on_commit', 'fail') || '_commit';
    has_guard   boolean := EXISTS (SELECT FROM pg_cursors WHERE name = guard::text);
    entry       jsonb;
    own_fences  bigint[];
    seen        record;
    foreign_fence bigint;
    has_verdict boolean;
    doubt       text;
    doubts      jsonb;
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

    FOR entry IN SELECT jsonb_array_elements(call -> 'advanced') LOOP
        -- A row that the work has inserted can have the fence of the first lease.
        own_fences := ARRAY[(entry ->> 'fence')::bigint, (call #>> '{rows,0,fence}')::bigint];
        SELECT count(*),
            bool_and(fence = ANY (own_fences) AND (writer IS NULL OR is_unchanged OR is_written_here)) AS are_ours,
            count(*) FILTER (WHERE NOT (is_written_here OR entry -> 'own_places' ? place::text)) AS untouched
        INTO seen FROM @schema@.fencepost_visit_rows(entry, 'lock', NULL, callers_path),
            -- A query sees no uncommitted rows of others, so a writer in progress is this transaction or one of its
            -- savepoints. The subtraction widens xmin to 64 bits.
            LATERAL (SELECT entry -> 'writers' ? writer::text AS is_unchanged, CASE WHEN fence = ANY (own_fences)
                THEN txid_status(txid_current() - age(writer)) = 'in progress' END IS TRUE AS is_written_here) AS state;

        has_verdict := true;
        IF NOT seen.are_ours OR seen.count > (entry ->> 'count')::bigint THEN
            -- Only the table knows whose fence a row has, and which lock a new row belongs to. So let it judge an update,
            -- and undo that.
            has_verdict := seen.are_ours;
            BEGIN
                -- The work may have replaced its leases by a bypass.
                PERFORM @schema@.fencepost_begin_work(
                    jsonb_build_object('rows', call -> 'rows', 'on_commit', 'allow', 'shares_lease', false)::text, callers_path);
                PERFORM FROM @schema@.fencepost_visit_rows(entry, 'touch', NULL, callers_path);
                has_verdict := NOT EXISTS (
                    SELECT FROM @schema@.fencepost_visit_rows(entry, 'read', NULL, callers_path)
                    WHERE fence NOT IN (SELECT (value ->> 'fence')::bigint FROM jsonb_array_elements(call -> 'rows')));
                RAISE 'undo';
            EXCEPTION
                WHEN SQLSTATE 'FP002' OR SQLSTATE 'FP011' OR transaction_rollback THEN RAISE;
                WHEN OTHERS THEN NULL; -- also from a user's trigger that runs before ours, and forbids the change
            END;
        END IF;
        IF NOT has_verdict THEN
            SELECT max(fence) INTO foreign_fence FROM @schema@.fencepost_visit_rows(entry, 'read', NULL, callers_path)
            WHERE fence <> ALL (own_fences);
            IF foreign_fence > own_fences[1] THEN
                RAISE EXCEPTION 'the fence % is stale: this row of % has seen %', own_fences[1], entry ->> 'table', foreign_fence
                    USING ERRCODE = 'FP002', CONSTRAINT = 'fencepost_stale', DETAIL = foreign_fence::text;
            ELSIF foreign_fence = 0 AND entry -> 'missing_ok' = 'true' THEN
                RAISE EXCEPTION '% is not a strict table, so it would accept a late write', entry ->> 'table'
                    USING ERRCODE = 'FP014', CONSTRAINT = 'fencepost_not_strict',
                    HINT = format('run `fencepost fence-table --strict %s`', entry ->> 'table');
            END IF;
        END IF;

        doubt := CASE
            WHEN NOT has_verdict THEN 'gone'
            -- Only the guard knows `own_places`, the rows that this transaction has locked, changed or deleted.
            WHEN greatest(seen.count, seen.untouched + jsonb_array_length(entry -> 'own_places')) < (entry ->> 'count')::bigint THEN 'gone'
            WHEN entry -> 'missing_ok' = 'true' AND (entry -> 'count' = '0' OR entry ->> 'expect' <> 'one') THEN 'new'
            WHEN entry -> 'shows_writer' = 'false' THEN 'hidden'
        END;
        IF doubt = 'gone' AND call -> 'can_ask_store' = 'true' IS NOT TRUE THEN
            RAISE EXCEPTION 'a named row of % is gone, and only the store could tell whether a newer holder has removed it', entry ->> 'table'
                USING ERRCODE = 'FP012', CONSTRAINT = 'fencepost_deleted_row',
                HINT = 'leave the commit to `fenced`, or in plain SQL, check the rows before you delete one';
        ELSIF doubt IS NOT NULL AND coalesce(doubts ->> (entry ->> 'lock'), 'hidden') = 'hidden' THEN
            doubts := coalesce(doubts, '{}') || jsonb_build_object(entry ->> 'lock', doubt);
        END IF;
    END LOOP;

    -- Last, because a rollback to a savepoint would not open the guard again.
    IF has_guard THEN
        CLOSE guard;
    END IF;
    RETURN doubts;
END
