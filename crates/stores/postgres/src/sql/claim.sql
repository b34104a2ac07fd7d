-- Takes an exclusive lock, confirms one that was handed over, or takes a place in its queue. One transaction of one
-- statement.
--
-- patience  'once'   answer busy and leave nothing behind
--           'queue'  take a place in the queue, or keep it; an error if 10,000 wait already
-- a_hears   the client listens for messages; any other waiter counts as alive for ten seconds
-- a_in_session  the grant lasts as long as the client's connection, and not for a TTL
--
-- Returns what `claim` returns, as JSON.
--
-- A repeated claim gets the same answer as the first one. A busy 'once' writes nothing. The functions use
-- clock_timestamp(), since now() is the start of the transaction, which may be before a wait for the row.
--
-- The most common case, a lock that is free or was handed to this owner, takes one update. This function has only that
-- case. It has no unnecessary variable, result column or setting, since each would add a few percent to its time.
-- Without a setting for the search_path (see `pinned.sql`), it must qualify every function and operator, as `release`
-- does. Its types are keywords. It avoids `IN`, `IS DISTINCT FROM` and `CASE value WHEN`, which look up an operator in
-- the search_path.
CREATE OR REPLACE FUNCTION fencepost.take(
    a_namespace text, a_name text, a_owner bytea, a_ttl bigint, a_claimant text, a_client integer, a_patience text,
    a_hears boolean, a_in_session boolean
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    issued bigint;
BEGIN
    -- The row's own counter is raised, and not a sequence: nextval() would be drawn before the wait for the row, and
    -- numbers would go backwards.
    UPDATE fencepost.locks AS k
    SET fence = CASE WHEN k.owner IS NULL THEN fencepost.next_fence(greatest(k.fence, s.epoch, s.floor)) ELSE k.fence END,
        since = CASE WHEN k.owner IS NULL THEN pg_catalog.clock_timestamp() ELSE k.since END,
        owner = a_owner, ttl = a_ttl, session = CASE WHEN a_in_session THEN a_client END,
        expires_at = CASE
            WHEN a_in_session THEN 'infinity'
            ELSE pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) (a_ttl OPERATOR(pg_catalog.*) interval '1 millisecond')
        END,
        client = a_client, claimant = a_claimant, permits = NULL
    FROM fencepost.state AS s
    WHERE k.namespace OPERATOR(pg_catalog.=) a_namespace AND k.name OPERATOR(pg_catalog.=) a_name
      AND k.fence OPERATOR(pg_catalog.>=) 0 AND s.started OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time()
      AND s.table_oid OPERATOR(pg_catalog.=) s.tableoid
      AND (
          k.owner IS NULL AND k.waiters OPERATOR(pg_catalog.=) 0 AND k.readers OPERATOR(pg_catalog.=) 0
          OR k.owner OPERATOR(pg_catalog.=) a_owner AND k.expires_at OPERATOR(pg_catalog.>) pg_catalog.clock_timestamp()
          AND CASE WHEN a_in_session THEN k.session OPERATOR(pg_catalog.=) a_client ELSE k.session IS NULL END
      )
    RETURNING k.fence INTO issued;
    IF issued IS NOT NULL THEN
        -- Before PostgreSQL 14, the server's own `||` of a text and a number looks for an operator in the search_path.
        RETURN pg_catalog.concat('{"outcome":"granted","issued":', issued, '}');
    END IF;
    RETURN pg_catalog.to_json(fencepost.claim(
        a_namespace, a_name, a_owner, a_ttl, a_claimant, a_client, a_patience, a_hears, a_in_session, false, NULL, NULL));
END $$;

-- Like `take`, for every mode and for a lock in any state.
--
-- a_shared   the claim is that of a reader
-- a_permits  how many of a semaphore's a_of permits the claim wants
-- outcome    'granted', with the fence and the slots of permits
--            'busy', 'queued', with a description of the holder
--            'refused': the name is in use as a semaphore of so many permits, or as a lock where "limit" is null
CREATE OR REPLACE FUNCTION fencepost.claim(
    a_namespace text, a_name text, a_owner bytea, a_ttl bigint, a_claimant text, a_client integer, a_patience text,
    a_hears boolean, a_in_session boolean, a_shared boolean, a_permits integer, a_of integer,
    OUT outcome text, OUT issued bigint, OUT slots integer[], OUT "limit" integer,
    OUT holder text, OUT holder_fence bigint, OUT since_ms bigint, OUT left_ms bigint, OUT ahead bigint
) LANGUAGE plpgsql AS $$
DECLARE
    l       fencepost.locks;
    own     fencepost.claims; -- the caller's place or grant
    head    fencepost.claims; -- the first waiter in reach
    a_session integer := CASE WHEN a_in_session THEN a_client END;
    inserts integer := 0;
    way     record;
    unused  text; -- an assignment is faster than PERFORM
BEGIN
    LOOP
        IF a_patience = 'once' AND a_permits IS NULL THEN
            SELECT * INTO l FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = a_name;
            IF fencepost.is_plainly_busy(l, a_owner)
                AND NOT EXISTS (SELECT FROM fencepost.claims AS q
                                WHERE q.namespace = a_namespace AND q.name = a_name AND q.owner = a_owner)
            THEN
                outcome := 'busy';
                EXIT;
            END IF;
        END IF;
        l := fencepost.locked_row(a_namespace, a_name);
        IF l.name IS NULL THEN
            inserts := inserts + 1;
            IF inserts > 100 THEN
                RAISE insufficient_privilege USING MESSAGE = 'a policy of row-level security hides the row of this lock';
            END IF;
            -- Without a fence yet. It gets one in a later statement, which sees the minimum fence that a deletion of
            -- this name has left behind just before. With its columns named, this fails while a restore has not made
            -- the primary key yet. Two rows would be two locks.
            INSERT INTO fencepost.locks (namespace, name, fence) VALUES (a_namespace, a_name, 0)
            ON CONFLICT (namespace, name) DO NOTHING;
            CONTINUE;
        END IF;

        own := NULL;
        IF l.waiters > 0 OR l.readers > 0 THEN
            SELECT * INTO own FROM fencepost.claims AS q
            WHERE q.namespace = a_namespace AND q.name = a_name AND q.owner = a_owner;
        END IF;
        -- A repeat of a claim, or its confirmation.
        IF l.owner = a_owner OR own.holds THEN
            IF l.owner = a_owner AND l.session > a_session AND fencepost.is_held_alone(l)
                OR own.in_session AND own.client > a_session AND fencepost.is_live(own)
            THEN
                outcome := 'busy'; -- a late copy from a session that the client has left for a newer one
                EXIT;
            ELSIF l.owner = a_owner AND fencepost.is_held_alone(l) AND l.session IS NOT DISTINCT FROM a_session THEN
                UPDATE fencepost.locks AS k
                SET ttl = a_ttl, expires_at = fencepost.end_of(a_ttl, a_session), client = a_client
                WHERE k.namespace = a_namespace AND k.name = a_name;
                outcome := 'granted';
                issued := l.fence;
                RETURN;
            ELSIF own.holds AND a_in_session AND own.client <> a_client THEN
                PERFORM fencepost.give_back(a_namespace, a_name, a_owner); -- the grant belongs to an earlier session of this client
                CONTINUE;
            ELSIF own.holds THEN
                UPDATE fencepost.claims AS q
                SET ttl = a_ttl, expires_at = fencepost.end_of(a_ttl, a_session), client = a_client
                WHERE q.namespace = a_namespace AND q.name = a_name AND q.ticket = own.ticket AND q.owner = own.owner;
                outcome := 'granted';
                issued := own.fence;
                slots := own.slots;
                RETURN;
            END IF;
        END IF;
        IF l.owner = a_owner OR NOT fencepost.is_held_alone(l) THEN
            IF l.owner <> a_owner AND fencepost.is_offer(l.since, l.ttl, l.expires_at) THEN
                PERFORM fencepost.call_roll(l, l.client);
            END IF;
            l.owner := NULL; -- ended, and overwritten by the grant that follows
        END IF;

        -- The first claim decides what kind of lock the name is. A waiter keeps its place if the limit has changed
        -- meanwhile.
        IF l.permits IS DISTINCT FROM a_of AND NOT coalesce(own.permits <= l.permits, false) THEN
            -- Waiters that are out of reach do not keep a free name.
            IF l.waiters > 0 AND l.owner IS NULL AND l.readers = 0 AND (fencepost.first_in_reach(l, a_owner)).ticket IS NULL THEN
                DELETE FROM fencepost.claims AS q WHERE q.namespace = a_namespace AND q.name = a_name;
                UPDATE fencepost.locks AS k SET waiters = 0 WHERE k.namespace = a_namespace AND k.name = a_name;
                l.waiters := 0;
            END IF;
            IF l.owner IS NULL AND l.readers = 0 AND NOT EXISTS (
                SELECT FROM fencepost.claims AS q
                WHERE q.namespace = a_namespace AND q.name = a_name AND q.owner <> a_owner
            ) THEN
                UPDATE fencepost.locks AS k SET permits = a_of WHERE k.namespace = a_namespace AND k.name = a_name;
                l.permits := a_of;
            ELSE
                outcome := 'refused';
                "limit" := l.permits;
                IF own.ticket IS NOT NULL THEN
                    PERFORM fencepost.give_back(a_namespace, a_name, a_owner);
                END IF;
                RETURN;
            END IF;
        END IF;

        -- Earlier waiters are served first: all of them before a newcomer, and those before it if it waits already.
        IF l.waiters > 0 THEN
            IF l.owner IS NULL AND own.ticket IS NULL THEN
                l := fencepost.serve(l);
            END IF;
            WHILE l.waiters > 0 LOOP
                head := fencepost.first_in_reach(l, a_owner);
                EXIT WHEN l.owner IS NOT NULL OR head.ticket IS NULL OR head.owner = a_owner;
                EXIT WHEN NOT fencepost.fits(l, head);
                l := fencepost.hand_to(l, head);
                head := NULL;
            END LOOP;
        END IF;
        IF l.owner IS NULL AND (head.ticket IS NULL OR head.owner = a_owner) THEN
            own.owner := a_owner;
            own.shared := a_shared;
            own.permits := a_permits;
            own.ttl := a_ttl;
            own.client := a_client;
            own.in_session := a_in_session;
            own.claimant := a_claimant;
            IF fencepost.fits(l, own) THEN
                l := fencepost.grant_to(l, own, fencepost.end_of(a_ttl, a_session));
                outcome := 'granted';
                issued := l.fence;
                IF a_permits IS NOT NULL THEN
                    SELECT q.slots INTO slots FROM fencepost.claims AS q
                    WHERE q.namespace = a_namespace AND q.name = a_name AND q.owner = a_owner;
                END IF;
                RETURN;
            END IF;
        END IF;

        IF a_patience = 'once' THEN
            outcome := 'busy';
            IF own.ticket IS NOT NULL THEN
                PERFORM fencepost.give_back(a_namespace, a_name, a_owner);
            END IF;
            EXIT;
        END IF;
        outcome := 'queued';
        -- A place need not wait for the disk: a waiter that loses one in a crash finds out and takes a new one. A
        -- hand-over on the way here is confirmed by a commit that waits.
        unused := set_config('synchronous_commit', 'off', true);
        IF own.ticket IS NOT NULL THEN
            UPDATE fencepost.claims AS q
            SET client = CASE WHEN a_hears THEN a_client END, missing = NULL, seen_until = clock_timestamp() + interval '10 seconds'
            WHERE q.namespace = a_namespace AND q.name = a_name AND q.ticket = own.ticket AND q.owner = a_owner;
            EXIT;
        END IF;
        -- The queue is not full if all waiters are out of reach, or if `first_in_reach` has removed some. The error would
        -- bring them back.
        IF l.waiters >= 10000 AND head.ticket IS NOT NULL THEN
            IF (fencepost.locked_row(a_namespace, a_name)).waiters >= 10000 THEN
                RAISE '10000 requests wait for this lock, which is the limit' USING ERRCODE = '53000',
                    HINT = 'look for a holder that hangs, or let fewer requests wait at a time';
            END IF;
        END IF;
        UPDATE fencepost.locks AS k
        SET tickets = k.tickets + 1, waiters = k.waiters + 1, first_ticket = l.first_ticket
        WHERE k.ctid = (
            SELECT n.ctid FROM fencepost.locks AS n WHERE n.namespace = a_namespace AND n.name BETWEEN a_name AND a_name
            ORDER BY n.name DESC LIMIT 1
        )
        RETURNING k.tickets, k.waiters - 1 INTO own.ticket, l.waiters;
        INSERT INTO fencepost.claims
            (namespace, name, ticket, owner, shared, permits, ttl, since, client, in_session, seen_until, claimant)
        VALUES (a_namespace, a_name, own.ticket, a_owner, a_shared, a_permits, a_ttl, clock_timestamp(),
                CASE WHEN a_hears THEN a_client END, a_in_session, clock_timestamp() + interval '10 seconds', a_claimant);
        EXIT;
    END LOOP;
    way := fencepost.in_the_way(l, own.ticket);
    holder := way.holder;
    holder_fence := way.holder_fence;
    since_ms := way.since_ms;
    left_ms := way.left_ms;
    ahead := way.ahead;
END $$;
