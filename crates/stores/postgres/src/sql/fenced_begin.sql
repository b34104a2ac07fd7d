-- The source of fencepost_begin_work, the first statement in the transaction of the work. It waits for this call's turn,
-- shows the leases to the triggers until the transaction ends, guards the commit, and returns the transaction's id.
--
-- $1  the call as JSON, or what fenced_advance.sql has returned
-- $2  the caller's search_path
--
-- The guard is a cursor WITH HOLD, because its query runs during the commit, where an error rolls the transaction back:
-- https://www.postgresql.org/docs/current/sql-declare.html
DECLARE
    callers_path ALIAS FOR $2;
    call       jsonb := $1;
    on_commit  text;
    leases     record;
    lease      record;
    usual_wait text;
    guard      refcursor;
    unused     text;
BEGIN
    IF jsonb_typeof(call) = 'array' THEN
        call := jsonb_build_object('rows', call);
    END IF;
    on_commit := coalesce(call ->> 'on_commit', 'fail');
    SELECT count(*), min(fence) AS fence, string_agg(E'\n' || lock || E'\t' || fence, '' ORDER BY place) AS lines,
        bool_and((lock ~ '^[^\t\n]+$' AND fence > 0 AND fence = highest) IS TRUE) AS are_valid
    INTO leases FROM (
        SELECT value ->> 'lock' AS lock, min((value ->> 'fence')::bigint) AS fence, max((value ->> 'fence')::bigint) AS highest,
            min(ordinality) AS place
        FROM jsonb_array_elements(call -> 'rows') WITH ORDINALITY GROUP BY 1
    ) AS named;
    IF (leases.are_valid AND (on_commit IN ('fail', 'allow') OR on_commit = 'check' AND call ? 'advanced')) IS NOT TRUE THEN
        RAISE EXCEPTION 'the call has a row without a lock or a fence, two fences of one lock, or an unknown `on_commit`'
            USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid',
            HINT = 'give each row the name of its lock, and the fence of your present lease';
    END IF;

    -- The triggers cannot tell two calls under one lease apart, so those take turns. A successor has another fence, and so
    -- never waits for the turn of a paused holder, as it would if we locked the rows.
    IF coalesce((call ->> 'shares_lease')::boolean, true) THEN
        FOR lease IN
            SELECT DISTINCT hashtextextended(value ->> 'lock', (value ->> 'fence')::bigint) AS turn, value ->> 'lock' AS lock
            FROM jsonb_array_elements(call -> 'rows') ORDER BY 1
        LOOP
            CONTINUE WHEN pg_try_advisory_xact_lock(lease.turn);
            usual_wait := current_setting('lock_timeout');
            BEGIN
                PERFORM set_config('lock_timeout', greatest((call ->> 'wait_ms')::int, 1)::text, true) WHERE call ->> 'wait_ms' IS NOT NULL;
                PERFORM pg_advisory_xact_lock(lease.turn);
                PERFORM set_config('lock_timeout', usual_wait, true);
            EXCEPTION WHEN lock_not_available THEN
                RAISE EXCEPTION 'another fenced call under this lease of % is still running', lease.lock
                    USING ERRCODE = 'FP017', CONSTRAINT = 'fencepost_busy', DETAIL = lease.lock,
                    HINT = 'calls under one lease take turns, so keep them short, and never make one inside another';
            END;
            IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
                RAISE serialization_failure USING HINT = 'repeat the call',
                    MESSAGE = format('the snapshot would hide the writes of another fenced call under this lease of %s', lease.lock);
            END IF;
        END LOOP;
    END IF;

    unused := set_config('fencepost.fence',
        concat(txid_current(), ':', CASE leases.count WHEN 1 THEN leases.fence::text ELSE 'several' END, ':write', leases.lines), true);

    IF on_commit <> 'allow' THEN
        -- A guard that has let a commit pass stays open. Its own name keeps it from passing for the other kind.
        guard := 'fencepost_' || on_commit || '_commit';
        IF EXISTS (SELECT FROM pg_cursors WHERE name = guard::text) THEN
            CLOSE guard;
        END IF;
    END IF;
    IF on_commit = 'fail' THEN
        EXECUTE format('DECLARE fencepost_fail_commit CURSOR WITH HOLD FOR SELECT %s.fencepost_check_rows(NULL)', @schema_text@);
    ELSIF on_commit = 'check' THEN
        -- During the commit, the check cannot ask the store why a row is gone. But the cursor's snapshot still shows the
        -- rows that this transaction has deleted since, with our transaction as their xmax.
        EXECUTE format($guard$
            DECLARE fencepost_check_commit CURSOR WITH HOLD FOR SELECT %1$s.fencepost_check_rows((
                SELECT %2$L || jsonb_build_object('advanced', jsonb_agg(entry || jsonb_build_object('own_keys', ARRAY(
                    SELECT key FROM %1$s.fencepost_read_rows(entry, 'read', ARRAY(SELECT jsonb_object_keys(entry -> 'key')), %4$L)
                    WHERE age(locker) = 0))))
                FROM jsonb_array_elements(%3$L) AS entry
            )::text, %4$L)
        $guard$, @schema_text@, call - 'advanced' || '{"on_commit": "allow", "can_ask_store": false}', call -> 'advanced', callers_path);
    END IF;
    RETURN txid_current();
END
