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
    named      jsonb;
    lock_name  text;
    fence      bigint;
    is_valid   boolean;
    leases     jsonb := '{}';
    summary    text;   -- the fence of the only lease, or 'several'
    lines      text;
    lease      record;
    usual_wait text;
    guard      refcursor := 'fencepost_check_commit';
    unused     text;
BEGIN
    IF jsonb_typeof(call) = 'array' THEN
        call := jsonb_build_object('rows', call);
    END IF;
    on_commit := coalesce(call ->> 'on_commit', 'fail');
    -- For a few rows, a loop is cheaper than the start of a query that groups them.
    named := call -> 'rows';
    FOR place IN 0 .. coalesce(jsonb_array_length(named), 0) - 1 LOOP
        lock_name := named -> place ->> 'lock';
        fence := named -> place ->> 'fence';
        is_valid := lock_name ~ '^[^\t\n]+$' AND fence > 0 AND coalesce((leases -> lock_name)::bigint, fence) = fence;
        EXIT WHEN is_valid IS NOT TRUE;
        CONTINUE WHEN leases ? lock_name;
        summary := CASE WHEN summary IS NULL THEN fence::text ELSE 'several' END;
        leases := leases || jsonb_build_object(lock_name, fence);
        lines := concat(lines, E'\n', lock_name, E'\t', fence);
    END LOOP;
    IF (is_valid AND (on_commit IN ('fail', 'allow') OR on_commit = 'check' AND call ? 'advanced')) IS NOT TRUE THEN
        RAISE EXCEPTION 'the call has a row without a lock or a fence, two fences of one lock, or an unknown `on_commit`'
            USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid',
            HINT = 'give each row the name of its lock, and the fence of your present lease';
    END IF;

    -- The triggers cannot tell two calls under one lease apart, so those take turns. A successor has another fence, and so
    -- never waits for the turn of a paused holder, as it would if we locked the rows.
    IF coalesce((call ->> 'shares_lease')::boolean, true) THEN
        FOR lease IN
            SELECT hashtextextended(key, value::bigint) AS turn, key AS lock FROM jsonb_each(leases) ORDER BY 1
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

    unused := set_config('fencepost.fence', concat(txid_current(), ':', summary, ':write', lines), true);

    IF on_commit = 'fail' THEN
        EXECUTE format('DECLARE fencepost_fail_commit CURSOR WITH HOLD FOR SELECT %s.fencepost_check_rows(NULL)', @schema_text@);
    ELSIF on_commit = 'check' THEN
        -- A guard that has let a commit pass stays open. Its own name keeps it from passing for the other kind.
        IF EXISTS (SELECT FROM pg_cursors WHERE name = guard::text) THEN
            CLOSE guard;
        END IF;
        EXECUTE format('DECLARE fencepost_check_commit CURSOR WITH HOLD FOR '
            'SELECT %1$s.fencepost_check_rows(%1$s.fencepost_own_rows(%2$L, %3$L), %3$L)', @schema_text@, call, callers_path);
    END IF;
    RETURN txid_current();
END
