-- Extends each grant that still has its owner and has not expired. A renewal never creates a grant.
--
-- It waits for a row that another transaction has locked, since many waiters that come and go can keep the row locked at
-- all times. It waits only briefly, and after one such wait in vain for no other row, so that a forgotten transaction
-- does not delay the other renewals (R1).
--
-- The function only checks the grants of a session: they are lost if the session has ended or was replaced. The client
-- asks on the session's own connection, so the answer also shows that the session is alive. A client with leases does
-- not change such a grant either, since its holder would not learn of the new end. If commits wait for a standby, a
-- session's renewal writes to the log, so that it waits too. Otherwise a primary that is cut off would keep renewing
-- after the promotion of its standby.
--
-- Returns for each: 'renewed', 'expired', 'ended' (its session has ended), 'taken' (another client holds the lock),
-- 'deleted' (nobody holds it), 'locked' (another transaction has locked the row; try again).
CREATE OR REPLACE FUNCTION fencepost.renew(
    a_namespace text, a_names text[], a_owners bytea[], a_ttls bigint[], a_client integer, a_in_session boolean
) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    answers text[] := '{}';
    answer  text;
    l       fencepost.locks;
    c       fencepost.claims;
    waits   boolean := true;
BEGIN
    FOR i IN 1 .. cardinality(a_names) LOOP
        IF a_in_session THEN
            SELECT * INTO l FROM fencepost.locks AS k
            WHERE k.namespace = a_namespace AND k.name = a_names[i] AND k.owner = a_owners[i];
            SELECT * INTO c FROM fencepost.claims AS q
            WHERE q.namespace = a_namespace AND q.name = a_names[i] AND q.owner = a_owners[i] AND q.holds;
            IF l.session = a_client AND fencepost.is_held_alone(l) OR c.client = a_client AND fencepost.is_live(c) THEN
                answers := answers || 'renewed'::text;
                CONTINUE;
            ELSIF l.name IS NOT NULL OR c.name IS NOT NULL THEN
                answers := answers || 'ended'::text;
                CONTINUE;
            END IF;
        END IF;
        SELECT * INTO l FROM fencepost.locks AS k
        WHERE k.namespace = a_namespace AND k.name = a_names[i] AND k.owner = a_owners[i]
        FOR NO KEY UPDATE SKIP LOCKED;
        IF l.name IS NULL AND waits AND EXISTS (
            SELECT FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = a_names[i] AND k.owner = a_owners[i]
        ) THEN
            l := fencepost.row_of_holder(a_namespace, a_names[i], a_owners[i]);
            waits := l.name IS NOT NULL;
        END IF;
        IF l.session IS NOT NULL THEN
            answer := CASE WHEN fencepost.is_held_alone(l) THEN 'renewed' ELSE 'ended' END;
        ELSIF l.expires_at > clock_timestamp() THEN
            UPDATE fencepost.locks AS k
            SET ttl = a_ttls[i], client = a_client,
                expires_at = clock_timestamp() + a_ttls[i] * interval '1 millisecond'
            WHERE k.namespace = a_namespace AND k.name = a_names[i] AND k.owner = a_owners[i];
            answer := 'renewed';
        ELSIF l.name IS NOT NULL THEN
            answer := 'expired';
        ELSE
            answer := fencepost.renew_shared(a_namespace, a_names[i], a_owners[i], a_ttls[i], a_client);
        END IF;
        answers := answers || coalesce(answer, 'deleted');
    END LOOP;
    IF a_in_session AND current_setting('synchronous_standby_names') <> ''
        AND NOT current_setting('transaction_read_only')::boolean
    THEN
        PERFORM FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = ANY (a_names)
        LIMIT 1 FOR KEY SHARE SKIP LOCKED;
        IF NOT FOUND THEN -- only then, since subscribers to the log can see it
            PERFORM pg_logical_emit_message(true, 'fencepost_renewal', '');
        END IF;
    END IF;
    RETURN answers;
END $$;

-- Locks the row of a lock that this owner holds. Null if one transaction keeps it locked for longer than a slow flush.
-- The limit is below the default `deadlock_timeout`, so that no claim fails if the two wait for each other's rows.
CREATE OR REPLACE FUNCTION fencepost.row_of_holder(a_namespace text, a_name text, a_owner bytea) RETURNS fencepost.locks
LANGUAGE plpgsql SET lock_timeout = '250ms' AS $$
DECLARE
    l fencepost.locks;
BEGIN
    SELECT * INTO l FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = a_name AND k.owner = a_owner
    FOR NO KEY UPDATE;
    RETURN l;
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    RETURN NULL;
END $$;

-- Like `renew`, for one reader or holder of permits. It also finds out why a grant is missing.
CREATE OR REPLACE FUNCTION fencepost.renew_shared(
    a_namespace text, a_name text, a_owner bytea, a_ttl bigint, a_client integer
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    c     fencepost.claims;
    until timestamptz;
BEGIN
    SELECT * INTO c FROM fencepost.claims AS q
    WHERE q.namespace = a_namespace AND q.name = a_name AND q.owner = a_owner AND q.holds
    FOR NO KEY UPDATE SKIP LOCKED;
    IF c.in_session THEN
        RETURN CASE WHEN fencepost.is_live(c) THEN 'renewed' ELSE 'ended' END;
    ELSIF fencepost.is_live(c) THEN
        until := fencepost.end_of(a_ttl, NULL);
        -- Before `readers_until`, nobody looks for leases that have ended.
        IF until < c.expires_at THEN
            PERFORM FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = a_name FOR NO KEY UPDATE SKIP LOCKED;
            IF NOT FOUND THEN
                RETURN 'locked';
            END IF;
            UPDATE fencepost.locks AS k SET readers_until = until
            WHERE k.namespace = a_namespace AND k.name = a_name AND k.readers_until > until;
        END IF;
        UPDATE fencepost.claims AS q SET ttl = a_ttl, client = a_client, expires_at = until
        WHERE q.namespace = a_namespace AND q.name = a_name AND q.ticket = c.ticket AND q.owner = c.owner;
        RETURN 'renewed';
    ELSIF c.name IS NOT NULL THEN
        RETURN 'expired';
    END IF;
    RETURN (
        SELECT CASE
            WHEN k.owner = a_owner OR EXISTS (
                SELECT FROM fencepost.claims AS q
                WHERE q.namespace = a_namespace AND q.name = a_name AND q.owner = a_owner AND q.holds
            ) THEN 'locked'
            WHEN fencepost.is_held(k) THEN 'taken'
            ELSE 'deleted'
        END
        FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = a_name
    );
END $$;

-- Makes a writer a reader with the same fence, and lets the readers that wait next in. Returns what `renew` returns.
CREATE OR REPLACE FUNCTION fencepost.downgrade(
    a_namespace text, a_name text, a_owner bytea, a_ttl bigint, a_client integer, a_in_session boolean
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    l fencepost.locks;
BEGIN
    l := fencepost.locked_row(a_namespace, a_name);
    IF l.owner = a_owner AND fencepost.is_held_alone(l) AND (NOT a_in_session OR l.session = a_client) THEN
        INSERT INTO fencepost.claims
            (namespace, name, ticket, owner, holds, shared, fence, ttl, expires_at, since, client, in_session, seen_until,
             claimant)
        VALUES (a_namespace, a_name, l.tickets + 1, a_owner, true, true, l.fence, a_ttl,
                fencepost.end_of(a_ttl, l.session), l.since, coalesce(l.session, a_client), l.session IS NOT NULL,
                clock_timestamp(), l.claimant);
        UPDATE fencepost.locks AS k
        SET owner = NULL, ttl = NULL, expires_at = NULL, client = NULL, session = NULL, claimant = NULL,
            tickets = k.tickets + 1, readers = k.readers + 1, looked_at = clock_timestamp(),
            readers_until = fencepost.bound(k, l.session IS NOT NULL, fencepost.end_of(a_ttl, l.session))
        WHERE k.namespace = a_namespace AND k.name = a_name
        RETURNING k.* INTO l;
        PERFORM fencepost.serve(l);
        RETURN 'renewed';
    END IF;
    RETURN (fencepost.renew(a_namespace, ARRAY[a_name], ARRAY[a_owner], ARRAY[a_ttl], a_client, a_in_session))[1];
END $$;

-- Sets the limit of a semaphore that is in use. It removes waiters that want more than the new limit, and wakes them to
-- claim again.
--
-- outcome   'resized', with the former limit; 'free' (nobody uses it, nothing was changed), 'lock' (it is in use as one)
CREATE OR REPLACE FUNCTION fencepost.resize(a_namespace text, a_name text, a_of integer, OUT outcome text, OUT former integer)
LANGUAGE plpgsql AS $$
DECLARE
    l fencepost.locks;
    c fencepost.claims;
BEGIN
    l := fencepost.locked_row(a_namespace, a_name);
    outcome := CASE
        WHEN l.name IS NULL OR l.waiters = 0 AND NOT fencepost.is_held(l) THEN 'free'
        WHEN l.permits IS NULL THEN 'lock'
        ELSE 'resized'
    END;
    IF outcome <> 'resized' THEN
        RETURN;
    END IF;
    former := l.permits;
    FOR c IN
        DELETE FROM fencepost.claims AS q
        WHERE q.namespace = a_namespace AND q.name = a_name AND NOT q.holds AND q.permits > a_of
        RETURNING q.*
    LOOP
        PERFORM fencepost.wake(c.client, c.owner);
    END LOOP;
    UPDATE fencepost.locks AS k
    SET permits = a_of, waiters = (SELECT count(*) FROM fencepost.claims AS q
                                   WHERE q.namespace = a_namespace AND q.name = a_name AND NOT q.holds)
    WHERE k.namespace = a_namespace AND k.name = a_name
    RETURNING k.* INTO l;
    PERFORM fencepost.serve(l);
END $$;

-- Releases an owner's lock or its place in the queue, and hands the lock to the next waiters.
--
-- Returns 'released', 'expired' (the owner had no grant and no place), 'other' (another client holds the lock).
--
-- A lock that nobody waits for is one update, written in full; see `take`.
CREATE OR REPLACE FUNCTION fencepost.release(a_namespace text, a_name text, a_owner bytea) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    UPDATE fencepost.locks AS k
    SET owner = NULL, ttl = NULL, expires_at = NULL, client = NULL, session = NULL, claimant = NULL
    WHERE k.namespace OPERATOR(pg_catalog.=) a_namespace AND k.name OPERATOR(pg_catalog.=) a_name
      AND k.owner OPERATOR(pg_catalog.=) a_owner AND k.waiters OPERATOR(pg_catalog.=) 0
      AND k.expires_at OPERATOR(pg_catalog.>) pg_catalog.clock_timestamp();
    IF FOUND THEN
        RETURN 'released';
    ELSIF fencepost.give_to_first(a_namespace, a_name, a_owner) THEN
        RETURN 'released';
    END IF;
    RETURN fencepost.give_back(a_namespace, a_name, a_owner);
END $$;

-- Does what `give_back` does in the usual turn: the owner's exclusive lease lasts, and the first waiter wants the same and
-- listens. Otherwise it changes nothing, and returns false.
--
-- It costs half as much, since it reads few columns and calls no function in PL/pgSQL.
CREATE OR REPLACE FUNCTION fencepost.give_to_first(a_namespace text, a_name text, a_owner bytea) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    held    record;
    waiter  record;
    offered timestamptz;
    unused  text; -- an assignment is faster than PERFORM
BEGIN
    -- Backwards; see `queue.sql`.
    SELECT k.ctid AS id, k.expires_at, k.first_ticket, greatest(k.fence, s.epoch, s.floor) AS fence
    INTO held FROM fencepost.locks AS k, fencepost.state AS s
    WHERE k.namespace = a_namespace AND k.name BETWEEN a_name AND a_name AND k.owner = a_owner AND k.session IS NULL
      AND k.fence >= 0 AND s.started = pg_postmaster_start_time() AND s.table_oid = s.tableoid
    ORDER BY k.name DESC LIMIT 1 FOR NO KEY UPDATE OF k;
    offered := clock_timestamp(); -- after the wait for the row (T2)
    IF NOT FOUND OR (held.expires_at > offered) IS NOT TRUE THEN
        RETURN false;
    END IF;
    DELETE FROM fencepost.claims AS c
    WHERE c.ctid = (
        SELECT q.ctid FROM fencepost.claims AS q
        WHERE q.namespace = a_namespace AND q.name = a_name AND q.ticket >= held.first_ticket ORDER BY q.ticket LIMIT 1
    ) AND NOT (c.holds OR c.shared OR c.in_session) AND c.permits IS NULL AND c.missing IS NULL
      AND fencepost.is_alive(c.client)
    RETURNING c.ticket, c.owner, c.ttl, c.client, c.claimant INTO waiter;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE fencepost.locks AS k
    SET fence = fencepost.next_fence(held.fence), owner = waiter.owner, ttl = waiter.ttl, client = waiter.client,
        claimant = waiter.claimant, since = offered, expires_at = fencepost.end_of_offer(offered, waiter.ttl),
        waiters = greatest(k.waiters - 1, 0), first_ticket = waiter.ticket
    WHERE k.ctid = held.id;
    unused := fencepost.notify_offer(waiter.client, waiter.owner);
    RETURN true;
END $$;

-- Like `release`, for a lock in any state.
CREATE OR REPLACE FUNCTION fencepost.give_back(a_namespace text, a_name text, a_owner bytea) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    l    fencepost.locks;
    c    fencepost.claims;
    held boolean;
BEGIN
    l := fencepost.locked_row(a_namespace, a_name);
    IF l.name IS NULL THEN
        RETURN 'expired';
    END IF;
    IF l.owner = a_owner THEN
        held := fencepost.is_held_alone(l);
        l := fencepost.pass_on(l); -- an assignment is faster than PERFORM
        RETURN CASE WHEN held THEN 'released' ELSE 'expired' END;
    END IF;
    IF l.waiters > 0 OR l.readers > 0 THEN
        DELETE FROM fencepost.claims AS q
        WHERE q.namespace = a_namespace AND q.name = a_name AND q.owner = a_owner RETURNING q.* INTO c;
    END IF;
    IF c.ticket IS NOT NULL THEN
        -- Like joining the queue, leaving it does not wait for the disk. The row would stay locked meanwhile, and with
        -- enough waiters every renewal would find it locked. No caller grants anything afterwards.
        IF NOT c.holds THEN
            PERFORM set_config('synchronous_commit', 'off', true);
        END IF;
        UPDATE fencepost.locks AS k
        SET waiters = greatest(k.waiters - (NOT c.holds)::integer, 0), readers = greatest(k.readers - c.holds::integer, 0)
        WHERE k.namespace = a_namespace AND k.name = a_name
        RETURNING k.* INTO l;
        IF l.waiters > 0 THEN
            l := fencepost.serve(l); -- a waiter that left may have blocked those behind it
        END IF;
        RETURN 'released';
    END IF;
    RETURN CASE WHEN fencepost.is_held(l) THEN 'other' ELSE 'expired' END;
END $$;

-- Hands a lock to the next waiters if one or all of its leases have ended.
-- Returns the milliseconds for which the lock is still held, or null if it has no holder.
CREATE OR REPLACE FUNCTION fencepost.settle(a_namespace text, a_name text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    l fencepost.locks;
BEGIN
    SELECT * INTO l FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = a_name;
    IF l.waiters > 0 AND NOT fencepost.is_held_alone(l)
        OR l.session IS NULL AND l.expires_at > clock_timestamp() + l.ttl * interval '1 millisecond'
    THEN
        -- The NOTIFY must not wait for the disk (see `release_async.sql`). If a crash loses the offer, waiters ask again.
        PERFORM set_config('synchronous_commit', 'off', true);
        l := fencepost.locked_row(a_namespace, a_name);
        IF l.owner IS NULL THEN
            l := fencepost.serve(l);
        ELSIF NOT fencepost.is_held_alone(l) THEN
            IF fencepost.is_offer(l.since, l.ttl, l.expires_at) THEN
                PERFORM fencepost.call_roll(l, l.client);
            END IF;
            l := fencepost.pass_on(l);
        END IF;
    END IF;
    -- Without waiters, a lease that has ended stays in the row. The caller would ask again at once, and for ever.
    IF l.waiters = 0 THEN
        RETURN nullif(fencepost.left_of(l), 0);
    END IF;
    RETURN fencepost.left_of(l);
END $$;

-- Takes a lock from all its holders and notifies them. Waiters keep their places, and the first ones get the lock.
--
-- outcome   'broken', with the first holder; 'free' (nobody held it), 'fence' (held with another fence than the one named)
CREATE OR REPLACE FUNCTION fencepost.force(
    a_namespace text, a_name text, a_fence bigint,
    OUT outcome text, OUT holder text, OUT holder_fence bigint, OUT since_ms bigint, OUT left_ms bigint
) LANGUAGE plpgsql AS $$
DECLARE
    l fencepost.locks;
    c fencepost.claims;
BEGIN
    l := fencepost.locked_row(a_namespace, a_name);
    IF l.name IS NULL OR NOT fencepost.is_held(l) THEN
        outcome := 'free';
        RETURN;
    END IF;
    SELECT w.holder, w.holder_fence, w.since_ms, w.left_ms INTO holder, holder_fence, since_ms, left_ms
    FROM fencepost.in_the_way(l, NULL) AS w;
    IF a_fence IS NOT NULL AND a_fence <> holder_fence THEN
        outcome := 'fence';
        RETURN;
    END IF;
    outcome := 'broken';
    PERFORM fencepost.tell_loss(l.client, l.owner);
    PERFORM fencepost.evict(a_namespace, a_name);
    UPDATE fencepost.locks AS k SET readers = 0 WHERE k.namespace = a_namespace AND k.name = a_name AND k.readers > 0;
    l.readers := 0;
    PERFORM fencepost.pass_on(l);
END $$;

-- Records that waiters are alive, and which client to notify of their turn. It locks the rows in the same order as
-- other functions.
CREATE OR REPLACE FUNCTION fencepost.announce(a_namespace text, a_names text[], a_owners bytea[], a_client integer) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    c fencepost.claims;
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true); -- as for the place itself
    FOR c IN
        SELECT q.* FROM fencepost.claims AS q JOIN unnest(a_names, a_owners) AS w (name, owner) USING (name, owner)
        WHERE q.namespace = a_namespace
          AND NOT (q.holds AND q.expires_at = 'infinity') -- a late copy must not tie a grant to a session that has ended
        ORDER BY q.name, q.ticket FOR NO KEY UPDATE OF q
    LOOP
        UPDATE fencepost.claims AS q
        SET client = a_client, missing = NULL, seen_until = clock_timestamp() + interval '10 seconds'
        WHERE q.namespace = a_namespace AND q.name = c.name AND q.ticket = c.ticket AND q.owner = c.owner;
    END LOOP;
END $$;

-- The state of each claim, and how long its lock is still held. The states are 'held', 'queued' (behind a holder), 'free'
-- (queued, and `settle` has work: the lock has no holder, one of several holders has expired, or the first waiter fits
-- beside them), 'taken' (another client holds the lock) and 'gone' (no client does).
--
-- It writes only to answer a roll call, in case the client has not got that message or does not know it.
CREATE OR REPLACE FUNCTION fencepost.look(
    a_namespace text, a_names text[], a_owners bytea[], OUT place bigint, OUT became text, OUT left_ms bigint
) RETURNS SETOF record LANGUAGE plpgsql AS $$
DECLARE
    l     fencepost.locks;
    c     fencepost.claims;
    held  boolean;
    due   boolean;
    own   record;
BEGIN
    -- A pooler can move a client's connection to a standby, which may lack a grant.
    IF pg_is_in_recovery() THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'standby';
    END IF;
    FOR i IN 1 .. cardinality(a_names) LOOP
        place := i;
        IF i = 1 OR a_names[i] <> a_names[i - 1] THEN -- once for each lock, since it may have a thousand holders
            SELECT * INTO l FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name = a_names[i];
            held := fencepost.is_held(l);
            left_ms := fencepost.left_of(l);
            due := l.readers > 0 AND EXISTS (
                SELECT FROM fencepost.holders(l.namespace, l.name, l.first_ticket) AS q WHERE NOT fencepost.is_live(q)
            );
            -- A waiter can fit beside the readers: the one before it has died, or a release passed it over while it was
            -- out of reach.
            IF l.readers > 0 AND l.waiters > 0 AND NOT due THEN
                FOR c IN
                    SELECT * FROM fencepost.claims AS q
                    WHERE q.namespace = a_namespace AND q.name = a_names[i] AND q.ticket >= l.first_ticket AND NOT q.holds
                    ORDER BY q.ticket
                LOOP
                    CONTINUE WHEN NOT fencepost.in_reach(c);
                    due := fencepost.fits(l, c);
                    EXIT;
                END LOOP;
            END IF;
        END IF;
        SELECT q.ctid AS id, q.holds, q.missing, fencepost.is_live(q) AS is_live INTO own FROM fencepost.claims AS q
        WHERE q.namespace = a_namespace AND q.name = a_names[i] AND q.owner = a_owners[i];
        IF own.missing IS NOT NULL THEN
            PERFORM set_config('synchronous_commit', 'off', true); -- as for the place itself
            -- It must not wait, since it locks the rows in another order than other functions do.
            UPDATE fencepost.claims AS q SET missing = NULL
            WHERE q.ctid = (SELECT n.ctid FROM fencepost.claims AS n WHERE n.ctid = own.id FOR NO KEY UPDATE SKIP LOCKED);
        END IF;
        became := CASE
            WHEN l.owner = a_owners[i] AND held OR own.is_live THEN 'held'
            WHEN NOT own.holds -- an offer that has ended is no place in the queue
                THEN CASE WHEN held AND NOT due THEN 'queued' ELSE 'free' END
            WHEN held THEN 'taken'
            ELSE 'gone'
        END;
        RETURN NEXT;
    END LOOP;
END $$;
