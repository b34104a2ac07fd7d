-- Several exclusive locks in one step: all or none.
--
-- a_names  sorted, each once. Their rows are locked in this order, so that no two transactions wait for each other in a circle.

-- Takes the locks, and returns what `claim` returns, in JSON. For 'busy' and 'refused', "nth" names the lock.
-- All locks get one fence, which is above the last fence of each. The claim never waits.
CREATE OR REPLACE FUNCTION fencepost.take_several(
    a_namespace text, a_names text[], a_owner bytea, a_ttl bigint, a_claimant text, a_client integer, a_in_session boolean
) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(
        fencepost.take_all_free(a_namespace, a_names, a_owner, a_ttl, a_claimant, a_client, a_in_session),
        fencepost.claim_several(a_namespace, a_names, a_owner, a_ttl, a_claimant, a_client, a_in_session)::text
    );
END $$;

-- Like `take_several`, but the claim waits. It takes the locks before the first busy one, and joins that one's queue.
-- The outcome is then 'queued', and "nth" names that lock. A repeat extends the locks so far, confirms an offer, and
-- goes on.
CREATE OR REPLACE FUNCTION fencepost.queue_several(
    a_namespace text, a_names text[], a_owner bytea, a_ttl bigint, a_claimant text, a_client integer, a_in_session boolean,
    a_hears boolean
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    granted text := fencepost.take_all_free(a_namespace, a_names, a_owner, a_ttl, a_claimant, a_client, a_in_session);
    answer  jsonb;
    outcome text;
    issued  bigint;
    nth     integer;
    usual   text := current_setting('synchronous_commit');
    has_offer   boolean;
    first_left  integer;
    left_behind text;
BEGIN
    IF granted IS NOT NULL THEN
        RETURN granted;
    END IF;
    has_offer := EXISTS (SELECT FROM fencepost.locks AS k
                         WHERE k.namespace = a_namespace AND k.name = ANY (a_names) AND k.owner = a_owner
                           AND k.expires_at <= k.since + least(k.ttl, 1000) * interval '1 millisecond');
    FOR i IN 1 .. cardinality(a_names) LOOP
        answer := fencepost.take(a_namespace, a_names[i], a_owner, a_ttl, a_claimant, a_client, 'queue', a_hears, a_in_session);
        outcome := answer ->> 'outcome';
        nth := i;
        EXIT WHEN outcome <> 'granted';
        issued := greatest(issued, (answer ->> 'issued')::bigint);
    END LOOP;
    IF outcome = 'granted' THEN
        UPDATE fencepost.locks AS k SET fence = issued
        WHERE k.namespace = a_namespace AND k.name = ANY (a_names) AND k.fence < issued;
        RETURN '{"outcome":"granted","issued":' || issued || '}';
    ELSIF outcome = 'busy' THEN
        RETURN answer || jsonb_build_object('nth', nth); -- a late copy from an earlier session
    END IF;
    -- A claim that has lost an earlier lock gives up the later ones. Otherwise it would wait against the order of the
    -- names, and could deadlock. A refused claim gives up all. The locks of a newer session stay.
    first_left := CASE WHEN outcome = 'refused' THEN 1 ELSE nth + 1 END;
    FOR left_behind IN
        SELECT k.name FROM fencepost.locks AS k
        WHERE k.namespace = a_namespace AND k.name = ANY (a_names[first_left:])
          AND (k.owner = a_owner AND NOT (a_in_session AND k.session IS NOT NULL AND k.session > a_client) OR (
              SELECT true FROM fencepost.claims AS q WHERE q.namespace = a_namespace AND q.name = k.name AND q.owner = a_owner
          ))
        ORDER BY k.name
    LOOP
        PERFORM fencepost.give_back(a_namespace, left_behind, a_owner);
    END LOOP;
    -- Joining a queue turns off the wait for the disk. But the release that made the offer waits for this flush. No
    -- other repeat flushes, since the awaited row stays locked meanwhile, and its holder must renew (R1).
    IF has_offer THEN
        usual := set_config('synchronous_commit', usual, true);
    END IF;
    RETURN answer || jsonb_build_object('nth', nth);
END $$;

-- The most common case of a claim: all locks are free. Otherwise it changes nothing, and returns null.
CREATE OR REPLACE FUNCTION fencepost.take_all_free(
    a_namespace text, a_names text[], a_owner bytea, a_ttl bigint, a_claimant text, a_client integer, a_in_session boolean
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    a_session integer := CASE WHEN a_in_session THEN a_client END;
    free      bigint;
    issued    bigint;
BEGIN
    SELECT count(*) INTO free FROM fencepost.locks AS k
    WHERE k.namespace = a_namespace AND k.name = ANY (a_names) AND k.owner IS NULL AND k.waiters = 0 AND k.readers = 0;
    IF free = cardinality(a_names) THEN
        PERFORM FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = ANY (a_names)
        ORDER BY k.name FOR NO KEY UPDATE;
        -- A row that was pruned meanwhile is not locked, also if another claim has made it again.
        GET DIAGNOSTICS free = ROW_COUNT;
    END IF;
    IF free = cardinality(a_names) THEN
        WITH last AS (
            SELECT max(k.fence) AS fence FROM fencepost.locks AS k
            WHERE k.namespace = a_namespace AND k.name = ANY (a_names) AND k.fence >= 0
              AND k.owner IS NULL AND k.waiters = 0 AND k.readers = 0
            HAVING count(*) = cardinality(a_names)
        ), taken AS (
            UPDATE fencepost.locks AS k
            SET fence = fencepost.next_fence(greatest(last.fence, s.epoch, s.floor)), since = clock_timestamp(), owner = a_owner, ttl = a_ttl,
                expires_at = fencepost.end_of(a_ttl, a_session), session = a_session, client = a_client,
                claimant = a_claimant, permits = NULL
            FROM fencepost.state AS s, last
            WHERE k.namespace = a_namespace AND k.name = ANY (a_names) AND s.started = pg_postmaster_start_time()
              AND s.table_oid = s.tableoid
            RETURNING k.fence
        )
        SELECT max(fence) INTO issued FROM taken;
        IF issued IS NOT NULL THEN
            RETURN '{"outcome":"granted","issued":' || issued || '}';
        END IF;
    END IF;
    RETURN NULL;
END $$;

-- Like `take_several`, for locks in any state. It makes one claim after the other, and undoes all if one is not
-- granted.
CREATE OR REPLACE FUNCTION fencepost.claim_several(
    a_namespace text, a_names text[], a_owner bytea, a_ttl bigint, a_claimant text, a_client integer, a_in_session boolean
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    l      fencepost.locks;
    answer record;
    fences bigint[] := '{}';
    nth    integer;
BEGIN
    FOR i IN 1 .. cardinality(a_names) LOOP
        SELECT * INTO l FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = a_names[i];
        IF fencepost.is_plainly_busy(l, a_owner) THEN
            nth := i;
            SELECT 'busy' AS outcome, w.* INTO answer FROM fencepost.in_the_way(l, NULL) AS w;
            EXIT;
        END IF;
    END LOOP;
    IF nth IS NULL THEN
        BEGIN
            FOR i IN 1 .. cardinality(a_names) LOOP
                SELECT * INTO answer FROM fencepost.claim(
                    a_namespace, a_names[i], a_owner, a_ttl, a_claimant, a_client, 'once', false, a_in_session,
                    false, NULL, NULL);
                IF answer.outcome <> 'granted' THEN
                    nth := i;
                    RAISE SQLSTATE 'FP003'; -- rolls back the grants so far
                END IF;
                fences := fences || answer.issued;
            END LOOP;
        EXCEPTION WHEN SQLSTATE 'FP003' THEN
            NULL; -- the rollback does not reset variables
        END;
    END IF;
    IF nth IS NULL THEN
        UPDATE fencepost.locks AS k SET fence = (SELECT max(fence) FROM unnest(fences) AS fence)
        WHERE k.namespace = a_namespace AND k.name = ANY (a_names)
          AND k.fence < (SELECT max(fence) FROM unnest(fences) AS fence);
        RETURN jsonb_build_object('outcome', 'granted', 'issued', (SELECT max(fence) FROM unnest(fences) AS fence));
    END IF;
    -- Releases the rest of an earlier grant to this owner, which has lost some of its locks. The locks of a newer
    -- session stay.
    IF EXISTS (SELECT FROM fencepost.locks AS k
               WHERE k.namespace = a_namespace AND k.name = ANY (a_names) AND k.owner = a_owner
                 AND NOT (a_in_session AND coalesce(k.session > a_client, false))) THEN
        PERFORM fencepost.release_several(a_namespace, a_names, a_owner);
    END IF;
    RETURN to_jsonb(answer) || jsonb_build_object('nth', nth);
END $$;

-- Releases the locks. Returns what `release` returns for the first lock that the owner no longer held.
CREATE OR REPLACE FUNCTION fencepost.release_several(a_namespace text, a_names text[], a_owner bytea) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    answer text := 'released';
    one    text;
    usual  text := current_setting('synchronous_commit');
BEGIN
    FOR i IN 1 .. cardinality(a_names) LOOP
        one := fencepost.release(a_namespace, a_names[i], a_owner);
        IF answer = 'released' THEN
            answer := one;
        END IF;
    END LOOP;
    -- Leaving a queue turns off the wait for the disk, which the release of another lock needs.
    usual := set_config('synchronous_commit', usual, true);
    RETURN answer;
END $$;
