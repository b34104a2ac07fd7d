-- Deletes unused rows, in steps. Each step is one short transaction, and skips rows that another one has locked.
-- The triggers leave the fences and versions in the minimum fence, `state.floor` (F4).
--
-- a_after    the step looks at the names after this one
-- a_limit    at so many of them
-- a_dry_run  it only counts
-- a_age_ms   locks that were granted within this time stay
-- last       the last name that it looked at; null if there was none
--
-- During a rollout, older clients call `prune_locks` and `prune_cells` too, so these keep their parameters and results.

CREATE OR REPLACE FUNCTION fencepost.prune_locks(
    a_namespace text, a_after text, a_dry_run boolean, a_age_ms bigint, OUT last text, OUT examined bigint, OUT removed bigint
) LANGUAGE plpgsql AS $$
BEGIN
    SELECT * INTO last, examined, removed FROM fencepost.prune_some_locks(a_namespace, a_after, 500, a_dry_run, a_age_ms);
END $$;

CREATE OR REPLACE FUNCTION fencepost.prune_cells(
    a_namespace text, a_after text, a_dry_run boolean, OUT last text, OUT examined bigint, OUT removed bigint
) LANGUAGE plpgsql AS $$
BEGIN
    SELECT * INTO last, examined, removed FROM fencepost.prune_some_cells(a_namespace, a_after, 500, a_dry_run);
END $$;

-- One step of the clients' own cleanup, in the table `locks` or `cells`. It runs on the connection of a client's locks,
-- so it waits neither for a row nor for the disk. A crash can undo it, but only together with all later grants.
--
-- The position of the steps is a cell of no namespace. It is empty between two passes.
--
-- outcome  'more' or 'done': whether the pass goes on
--          'busy': another transaction is in the way
--          'denied': the role lacks a permission
CREATE OR REPLACE FUNCTION fencepost.clean_up(
    a_namespace text, a_table text, a_limit integer, a_age_ms bigint, OUT outcome text, OUT examined bigint, OUT removed bigint
) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '10ms' AS $$
DECLARE
    position_key text := 'cleanup/' || a_table || '/' || a_namespace;
    previous     text;
    previous_age integer;
    last         text;
BEGIN
    examined := 0;
    removed := 0;
    IF NOT has_table_privilege('fencepost.' || a_table, 'DELETE') THEN
        outcome := 'denied';
        RETURN;
    ELSIF NOT pg_try_advisory_xact_lock(1717923427, 'fencepost.locks'::regclass::integer) THEN
        outcome := 'busy';
        RETURN;
    END IF;
    SELECT convert_from(c.value, 'UTF8'), age(c.xmin) INTO previous, previous_age
    FROM fencepost.cells AS c WHERE c.namespace = '' AND c.key = position_key;
    previous := coalesce(previous, '');
    outcome := 'done';
    -- While a dump can see the rows that the last pass has deleted, one step would have to read past all of them.
    IF previous = '' AND previous_age > 0 THEN
        PERFORM FROM pg_stat_get_activity(NULL) AS a
        WHERE a.pid <> pg_backend_pid() AND age(a.backend_xmin) >= previous_age
          AND a.datid = (SELECT d.oid FROM pg_database AS d WHERE d.datname = current_database());
        IF FOUND THEN
            RETURN;
        END IF;
    END IF;
    IF a_table = 'locks' THEN
        SELECT * INTO last, examined, removed FROM fencepost.prune_some_locks(a_namespace, previous, a_limit, false, a_age_ms);
    ELSE
        SELECT * INTO last, examined, removed FROM fencepost.prune_some_cells(a_namespace, previous, a_limit, false);
    END IF;
    IF examined = a_limit THEN
        outcome := 'more';
    ELSE
        last := '';
    END IF;
    IF last <> previous OR removed > 0 THEN
        INSERT INTO fencepost.cells (namespace, key, value, version, writer)
        VALUES ('', position_key, convert_to(last, 'UTF8'), 0, decode(repeat('00', 20), 'hex'))
        ON CONFLICT (namespace, key) DO UPDATE SET value = excluded.value;
    END IF;
    PERFORM set_config('synchronous_commit', 'off', true);
EXCEPTION
    WHEN lock_not_available OR serialization_failure THEN outcome := 'busy';
    WHEN insufficient_privilege THEN outcome := 'denied';
END $$;

-- With the settings, the step reads its rows in the order of the index, whatever the statistics say.
CREATE OR REPLACE FUNCTION fencepost.prune_some_locks(
    a_namespace text, a_after text, a_limit integer, a_dry_run boolean, a_age_ms bigint,
    OUT last text, OUT examined bigint, OUT removed bigint
) LANGUAGE plpgsql SET enable_seqscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    cutoff  timestamptz := clock_timestamp() - a_age_ms * interval '1 millisecond';
    names   text[];
    highest bigint;
BEGIN
    -- `migrate` of an earlier program brings back a `take_several` without `take_all_free`. It may not count the rows
    -- that it has locked, and so is not safe beside deletions. Each `migrate` takes this lock. `pg_get_functiondef` sees
    -- past an old snapshot.
    PERFORM pg_advisory_xact_lock_shared(1717923427);
    PERFORM FROM pg_proc AS f
    WHERE f.oid = 'fencepost.take_several'::regproc AND strpos(pg_get_functiondef(f.oid), 'take_all_free') > 0;
    IF NOT FOUND THEN
        RAISE undefined_function USING MESSAGE = 'an earlier program has replaced take_several, so pruning has stopped';
    END IF;
    SELECT max(page.name), count(*), array_agg(page.name) FILTER (WHERE page.unused), max(page.fence) FILTER (WHERE page.unused)
    INTO last, examined, names, highest
    FROM (
        SELECT k.name, k.fence, CASE WHEN k.since > cutoff THEN false ELSE fencepost.is_unused(k, cutoff) END AS unused
        FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name > a_after ORDER BY k.name LIMIT a_limit
    ) AS page;
    removed := coalesce(cardinality(names), 0);
    IF a_dry_run OR removed = 0 THEN
        RETURN;
    END IF;
    -- This locks `state` before the rows, in the order of a claim after a restart.
    PERFORM fencepost.find_epoch();
    -- Otherwise the trigger could write a version of this row for each name, and every claim reads past those.
    UPDATE fencepost.state SET floor = highest WHERE floor < highest;
    names := ARRAY(
        SELECT k.name FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = ANY (names) FOR UPDATE SKIP LOCKED
    );
    -- A reader renews without the lock's row. The next statement sees each renewal that is under way now.
    PERFORM FROM fencepost.claims AS q WHERE q.namespace = a_namespace AND q.name = ANY (names) FOR UPDATE;
    DELETE FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = ANY (names) AND fencepost.is_unused(k, cutoff);
    GET DIAGNOSTICS removed = ROW_COUNT;
END $$;

-- Whether nobody holds a lock or waits for it, and its last grant was before `cutoff`. A waiter that is out of reach
-- keeps its place for ten seconds, as in `first_in_reach`. A damaged fence stays, so that claims report it.
CREATE OR REPLACE FUNCTION fencepost.is_unused(l fencepost.locks, cutoff timestamptz) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF l.since > cutoff OR coalesce(l.fence, -1) < 0 OR fencepost.is_held(l) THEN
        RETURN false;
    END IF;
    RETURN l.waiters = 0 OR NOT EXISTS (
        SELECT FROM fencepost.claims AS q WHERE q.namespace = l.namespace AND q.name = l.name AND NOT q.holds
          AND (fencepost.in_reach(q) OR greatest(q.seen_until, q.missing + interval '10 seconds') > cutoff)
    );
END $$;

CREATE OR REPLACE FUNCTION fencepost.prune_some_cells(
    a_namespace text, a_after text, a_limit integer, a_dry_run boolean, OUT last text, OUT examined bigint, OUT removed bigint
) LANGUAGE plpgsql SET enable_seqscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    keys    text[];
    highest bigint;
BEGIN
    SELECT max(page.key), count(*), array_agg(page.key) FILTER (WHERE page.ended), max(page.version) FILTER (WHERE page.ended)
    INTO last, examined, keys, highest
    FROM (
        SELECT c.key, c.version, c.expires_at <= clock_timestamp() AS ended
        FROM fencepost.cells AS c WHERE c.namespace = a_namespace AND c.key > a_after ORDER BY c.key LIMIT a_limit
    ) AS page;
    removed := coalesce(cardinality(keys), 0);
    IF a_dry_run OR removed = 0 THEN
        RETURN;
    END IF;
    PERFORM fencepost.find_epoch();
    UPDATE fencepost.state SET floor = highest WHERE floor < highest;
    keys := ARRAY(
        SELECT c.key FROM fencepost.cells AS c WHERE c.namespace = a_namespace AND c.key = ANY (keys) FOR UPDATE SKIP LOCKED
    );
    DELETE FROM fencepost.cells AS c WHERE c.namespace = a_namespace AND c.key = ANY (keys) AND NOT fencepost.is_there(c);
    GET DIAGNOSTICS removed = ROW_COUNT;
END $$;
