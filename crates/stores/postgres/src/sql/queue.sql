-- A lock's queue. The caller of each function has locked the lock's row.
--
-- Functions that read a table are in PL/pgSQL, which keeps its plans. The server would plan an SQL function again in
-- each transaction. The server inlines an SQL function that reads no table into the calling expression.
--
-- In each transaction, the server prepares each expression that it reaches, and all of it. So a rare or long condition
-- stands in an `IF` of its own, behind a short one. An expression with a subquery costs as much as a statement.
--
-- A change of one claim names its ticket and its owner. Without statistics the planner may take the index of either,
-- and with the wrong one it would read the whole queue.
--
-- Beside an open snapshot, two things keep a turn from reading all earlier ones. A scan of a lock's claims begins at
-- `first_ticket`. And `BETWEEN` with `DESC` searches for the lock's row backwards, where `=` would lose that order.

-- Returns a number that identifies the grants of a session. It never repeats, since that would revive the grants of an
-- old session. It is at least 2^30, and clients without a session draw numbers below that.
CREATE OR REPLACE FUNCTION fencepost.session_number() RETURNS integer LANGUAGE sql AS $$
    UPDATE fencepost.state SET sessions = sessions + 1 RETURNING (1073741824 + sessions % 1073741824)::integer
$$;

-- Whether a listening client's connection is alive. That connection holds an advisory lock with two keys: the oid of
-- the table of locks, which no other program uses, and the client's number. The connection itself would get its own
-- lock again, so a setting identifies it.
CREATE OR REPLACE FUNCTION fencepost.is_alive(client integer) RETURNS boolean LANGUAGE sql AS $$
    SELECT coalesce(current_setting('fencepost_session.client', true) = client::text, false)
        OR NOT pg_try_advisory_xact_lock_shared('fencepost.locks'::regclass::integer, client)
$$;

-- Whether a reader or a holder of permits still holds the lock.
CREATE OR REPLACE FUNCTION fencepost.is_live(c fencepost.claims) RETURNS boolean LANGUAGE sql AS $$
    SELECT c.holds AND c.expires_at > clock_timestamp() AND (NOT c.in_session OR fencepost.is_alive(c.client))
$$;

-- Whether somebody holds a lock exclusively: until the lease has run out, or the session has ended.
CREATE OR REPLACE FUNCTION fencepost.is_held_alone(l fencepost.locks) RETURNS boolean LANGUAGE sql AS $$
    SELECT coalesce(l.expires_at > clock_timestamp(), false) AND (l.session IS NULL OR fencepost.is_alive(l.session))
$$;

-- Whether the row alone shows that another client holds the lock. Such a try writes nothing.
CREATE OR REPLACE FUNCTION fencepost.is_plainly_busy(l fencepost.locks, a_owner bytea) RETURNS boolean LANGUAGE sql AS $$
    SELECT l.owner <> a_owner AND fencepost.is_held_alone(l)
        AND (l.session IS NOT NULL OR l.expires_at <= clock_timestamp() + l.ttl * interval '1 millisecond')
$$;

-- The readers and holders of permits of a lock, dead or alive. The server inlines this function. Without the order, the
-- planner may take the index of the owners, which cannot begin at a ticket.
CREATE OR REPLACE FUNCTION fencepost.holders(a_namespace text, a_name text, a_first_ticket bigint)
RETURNS SETOF fencepost.claims LANGUAGE sql STABLE AS $$
    SELECT * FROM fencepost.claims AS q
    WHERE q.namespace = a_namespace AND q.name = a_name AND q.ticket >= a_first_ticket AND q.holds ORDER BY q.ticket
$$;

-- Whether anybody holds a lock.
CREATE OR REPLACE FUNCTION fencepost.is_held(l fencepost.locks) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF fencepost.is_held_alone(l) THEN
        RETURN true;
    END IF;
    RETURN l.readers > 0 AND EXISTS (
        SELECT FROM fencepost.holders(l.namespace, l.name, l.first_ticket) AS q WHERE fencepost.is_live(q)
    );
END $$;

-- The milliseconds until the first lease ends; null for sessions, and if nobody holds. A lease can last longer than its
-- TTL, if somebody made it endless or the clock went back. Then the answer is its TTL. For an exclusive lease it is 0,
-- so that a waiter asks at once and `locked_row` shortens the lease.
CREATE OR REPLACE FUNCTION fencepost.left_of(l fencepost.locks) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    ends timestamptz;
BEGIN
    IF l.readers > 0 THEN
        SELECT min(least(q.expires_at, clock_timestamp() + q.ttl * interval '1 millisecond')) INTO ends
        FROM fencepost.holders(l.namespace, l.name, l.first_ticket) AS q WHERE NOT q.in_session;
    ELSIF l.session IS NULL THEN
        ends := l.expires_at;
        IF ends > clock_timestamp() + l.ttl * interval '1 millisecond' THEN
            ends := 'infinity';
        END IF;
    END IF;
    RETURN CASE
        WHEN isfinite(ends) THEN greatest(date_part('epoch', ends - clock_timestamp()) * 1000, 0)
        WHEN ends IS NOT NULL THEN 0
    END;
END $$;

-- Describes the first holder, and counts up to 1,000 waiters: those before `a_ticket`, or all if it is null.
--
-- `holder` is the claimant, a JSON object. For a reader or a holder of permits, it begins with a member "grant", which
-- older clients ignore. One more column would change the types of the functions that they have prepared.
CREATE OR REPLACE FUNCTION fencepost.in_the_way(
    l fencepost.locks, a_ticket bigint,
    OUT holder text, OUT holder_fence bigint, OUT since_ms bigint, OUT left_ms bigint, OUT ahead bigint
) LANGUAGE plpgsql AS $$
BEGIN
    holder := l.claimant;
    holder_fence := l.fence;
    since_ms := date_part('epoch', l.since) * 1000;
    left_ms := fencepost.left_of(l);
    IF l.readers > 0 THEN
        SELECT format('{"grant":%s,%s', json_build_object(
                   'owner', encode(q.owner, 'hex'), 'permits', q.permits, 'of', l.permits, 'slots', q.slots
               ), substr(q.claimant, 2)),
               q.fence, extract(epoch FROM q.since) * 1000
        INTO holder, holder_fence, since_ms
        FROM fencepost.holders(l.namespace, l.name, l.first_ticket) AS q ORDER BY q.ticket LIMIT 1;
    END IF;
    IF a_ticket > l.tickets THEN
        ahead := least(l.waiters, 1000); -- the caller has just joined the queue
        RETURN;
    END IF;
    SELECT count(*) INTO ahead FROM (
        SELECT FROM fencepost.claims AS q
        WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket >= l.first_ticket AND NOT q.holds
          AND q.ticket < coalesce(a_ticket, 9223372036854775807)
        ORDER BY q.ticket LIMIT 1000
    ) AS before;
END $$;

-- When a grant expires. The confirmed grant of a session has no expiry, and ends with the session.
CREATE OR REPLACE FUNCTION fencepost.end_of(ttl bigint, session integer) RETURNS timestamptz LANGUAGE sql AS $$
    SELECT CASE WHEN session IS NULL THEN clock_timestamp() + ttl * interval '1 millisecond' ELSE 'infinity' END
$$;

-- When an offer expires. The waiter must confirm it within a second (T1).
CREATE OR REPLACE FUNCTION fencepost.end_of_offer(since timestamptz, ttl bigint) RETURNS timestamptz LANGUAGE sql AS $$
    SELECT since + least(ttl, 1000) * interval '1 millisecond'
$$;

-- Whether a waiter would learn of its turn: its client listens, or has polled recently, and has answered any roll call.
CREATE OR REPLACE FUNCTION fencepost.in_reach(c fencepost.claims) RETURNS boolean LANGUAGE sql AS $$
    SELECT CASE WHEN c.client IS NULL THEN c.seen_until > clock_timestamp() ELSE fencepost.is_alive(c.client) END
        AND (c.missing IS NULL OR c.missing > clock_timestamp())
$$;

-- Asks a client that has missed an offer whether it is still there, since the connection of a frozen client stays open.
-- Its other waiters are out of reach unless it answers within half a second, so they don't get an offer each (W1).
-- `announce`, `look` and a claim all count as an answer. A null client stands for all that poll.
--
-- The waiters stay in reach until then, because a live client misses an offer too if nobody polls that waiter's future,
-- and its other waiters must keep their order (W3).
CREATE OR REPLACE FUNCTION fencepost.call_roll(l fencepost.locks, a_client integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE fencepost.claims AS c SET missing = clock_timestamp() + interval '500 milliseconds'
    WHERE c.ctid = ANY (ARRAY(
        SELECT q.ctid FROM fencepost.claims AS q
        WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket >= l.first_ticket AND NOT q.holds
          AND q.client IS NOT DISTINCT FROM a_client AND q.missing IS NULL
        ORDER BY q.ticket FOR NO KEY UPDATE SKIP LOCKED -- whoever has locked a row is answering
    ));
    IF FOUND AND a_client IS NOT NULL THEN
        PERFORM pg_notify('fencepost_' || a_client, 'q');
    END IF;
END $$;

-- Whether a grant may be an offer that nobody has confirmed. A confirmation moves its end beyond one TTL from its start.
-- A lease that was never renewed can look the same, which only costs a roll call.
CREATE OR REPLACE FUNCTION fencepost.is_offer(since timestamptz, ttl bigint, expires_at timestamptz) RETURNS boolean
LANGUAGE sql AS $$
    SELECT expires_at <= since + ttl * interval '1 millisecond'
$$;

-- The first waiter that is in reach. The caller, `asks`, counts as in reach.
-- The function skips a waiter that is out of reach, and removes it after ten seconds out of reach.
CREATE OR REPLACE FUNCTION fencepost.first_in_reach(l fencepost.locks, asks bytea) RETURNS fencepost.claims LANGUAGE plpgsql AS $$
DECLARE
    c    fencepost.claims;
    gone integer := 0;
    queued boolean := false;
BEGIN
    FOR c IN
        SELECT * FROM fencepost.claims AS q
        WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket >= l.first_ticket AND NOT q.holds
        ORDER BY q.ticket
    LOOP
        queued := true;
        IF c.owner = asks OR fencepost.in_reach(c) THEN
            EXIT;
        ELSIF c.missing IS NULL THEN
            UPDATE fencepost.claims AS q SET missing = clock_timestamp()
            WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket = c.ticket AND q.owner = c.owner
              AND q.seen_until = c.seen_until; -- unless its client has just announced it
        ELSIF c.missing < clock_timestamp() - interval '10 seconds' THEN
            DELETE FROM fencepost.claims AS q
            WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket = c.ticket AND q.owner = c.owner;
            gone := gone + 1;
        END IF;
        c := NULL;
    END LOOP;
    IF gone > 0 OR NOT queued THEN
        UPDATE fencepost.locks AS k SET waiters = CASE WHEN queued THEN greatest(k.waiters - gone, 0) ELSE 0 END
        WHERE k.namespace = l.namespace AND k.name = l.name;
    END IF;
    RETURN c;
END $$;

-- Whether the present holders leave room for a claim. An owner that the row still names counts as a holder.
CREATE OR REPLACE FUNCTION fencepost.fits(l fencepost.locks, c fencepost.claims) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF l.owner IS NOT NULL THEN
        RETURN false;
    ELSIF c.permits IS NULL THEN
        RETURN c.shared OR l.readers = 0;
    ELSIF l.readers = 0 THEN
        RETURN l.permits >= c.permits;
    ELSIF l.permits < c.permits + l.readers THEN
        RETURN false; -- each holder has a permit at least
    END IF;
    RETURN l.permits >= c.permits + (
        SELECT coalesce(sum(q.permits), 0) FROM fencepost.holders(l.namespace, l.name, l.first_ticket) AS q
    );
END $$;

-- Grants a lock to a claim, and removes the claim from the queue if it has a ticket. Returns the new row of the lock.
-- The grant of a reader or of permits is a row of `claims`.
CREATE OR REPLACE FUNCTION fencepost.grant_to(l fencepost.locks, c fencepost.claims, until timestamptz) RETURNS fencepost.locks
LANGUAGE plpgsql AS $$
DECLARE
    left_queue integer := 0;
    slots      integer[];
BEGIN
    IF c.ticket IS NOT NULL THEN
        DELETE FROM fencepost.claims AS q
        WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket = c.ticket AND q.owner = c.owner;
        left_queue := 1;
    END IF;
    IF NOT c.shared AND c.permits IS NULL THEN
        UPDATE fencepost.locks AS k
        SET fence = fencepost.next_fence(greatest(k.fence, s.epoch, s.floor)), owner = c.owner, ttl = c.ttl, client = c.client,
            session = CASE WHEN c.in_session THEN c.client END, expires_at = until,
            since = clock_timestamp(), claimant = c.claimant, waiters = greatest(k.waiters - left_queue, 0),
            first_ticket = l.first_ticket
        FROM fencepost.state AS s
        WHERE k.ctid = (
            SELECT n.ctid FROM fencepost.locks AS n WHERE n.namespace = l.namespace AND n.name BETWEEN l.name AND l.name
            ORDER BY n.name DESC LIMIT 1
        )
        RETURNING k.* INTO l;
        RETURN l;
    END IF;
    IF c.permits IS NOT NULL THEN
        slots := fencepost.free_slots(l, c.permits);
    END IF;
    -- A reader has the fence of the last writer (F3). In a new row it is the minimum fence, since the name may have
    -- been pruned.
    UPDATE fencepost.locks AS k
    SET fence = CASE
            WHEN NOT c.shared THEN fencepost.next_fence(greatest(k.fence, s.epoch, s.floor))
            WHEN k.fence = 0 AND k.readers = 0 THEN s.floor
            ELSE k.fence
        END,
        owner = NULL, ttl = NULL, expires_at = NULL, client = NULL, session = NULL, claimant = NULL,
        since = clock_timestamp(), tickets = k.tickets + 1, readers = k.readers + 1,
        looked_at = clock_timestamp(), readers_until = fencepost.bound(k, c.in_session, until),
        waiters = greatest(k.waiters - left_queue, 0), first_ticket = l.first_ticket
    FROM fencepost.state AS s
    WHERE k.namespace = l.namespace AND k.name = l.name
    RETURNING k.* INTO l;
    INSERT INTO fencepost.claims
        (namespace, name, ticket, owner, holds, shared, permits, slots, fence, ttl, expires_at, since, client, in_session,
         seen_until, claimant)
    VALUES (l.namespace, l.name, l.tickets, c.owner, true, c.shared, c.permits, slots, l.fence,
            c.ttl, until, clock_timestamp(), c.client, c.in_session, clock_timestamp(), c.claimant);
    RETURN l;
END $$;

-- The new `readers_until` after one more holder joins: no lease ends before it. A session can end at any time without
-- notice.
CREATE OR REPLACE FUNCTION fencepost.bound(l fencepost.locks, in_session boolean, until timestamptz) RETURNS timestamptz
LANGUAGE sql AS $$
    SELECT CASE
        WHEN in_session THEN '-infinity'
        WHEN l.readers > 0 THEN least(l.readers_until, until)
        ELSE until
    END
$$;

-- The lowest free slots of a semaphore. The first `taken + wanted` slots always include enough free ones.
CREATE OR REPLACE FUNCTION fencepost.free_slots(l fencepost.locks, wanted integer) RETURNS integer[] LANGUAGE plpgsql AS $$
DECLARE
    taken integer[] := '{}';
BEGIN
    IF l.readers > 0 THEN
        SELECT array_agg(slot) INTO taken FROM fencepost.holders(l.namespace, l.name, l.first_ticket) AS q, unnest(q.slots) AS slot;
    END IF;
    RETURN ARRAY(
        SELECT generate_series(0, wanted - 1 + coalesce(cardinality(taken), 0)) EXCEPT SELECT unnest(taken)
        ORDER BY 1 LIMIT wanted
    );
END $$;

-- Hands a lock to a waiter and notifies it. Returns the new row of the lock.
CREATE OR REPLACE FUNCTION fencepost.hand_to(l fencepost.locks, c fencepost.claims) RETURNS fencepost.locks LANGUAGE plpgsql AS $$
DECLARE
    unused text; -- an assignment is faster than PERFORM
BEGIN
    -- `announce` does not lock the lock's row, so the waiter may have got its channel since the caller read it (W1).
    -- From here on, `announce` waits, and the check that follows it finds the offer.
    IF c.client IS NULL THEN
        SELECT q.client INTO c.client FROM fencepost.claims AS q
        WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket = c.ticket AND q.owner = c.owner FOR UPDATE;
    END IF;
    -- During a roll call, the offer ends with the time for the answer.
    l := fencepost.grant_to(l, c, least(fencepost.end_of_offer(clock_timestamp(), c.ttl), c.missing));
    IF c.client IS NOT NULL THEN
        unused := fencepost.notify_offer(c.client, c.owner);
    END IF;
    RETURN l;
END $$;

-- Notifies a waiter of its turn, and notes that for `give_back_async`. The server inlines this function.
CREATE OR REPLACE FUNCTION fencepost.notify_offer(client integer, owner bytea) RETURNS text LANGUAGE sql AS $$
    SELECT pg_notify('fencepost_' || client::text, 'g' || encode(substr(owner, 1, 8), 'hex'))::text
        || set_config('fencepost_offer.notified', 'yes', true)
$$;

-- Hands a lock to the first waiters in reach that can have it now: one writer, all readers before the next writer, or
-- as many waiters as there are permits for (W2).
CREATE OR REPLACE FUNCTION fencepost.serve(l fencepost.locks) RETURNS fencepost.locks LANGUAGE plpgsql AS $$
DECLARE
    c      fencepost.claims;
    before bigint := l.tickets;
BEGIN
    WHILE l.waiters > 0 AND l.owner IS NULL LOOP
        c := fencepost.first_in_reach(l, NULL);
        EXIT WHEN c.ticket IS NULL OR NOT fencepost.fits(l, c);
        l := fencepost.hand_to(l, c);
    END LOOP;
    -- Waiters that get the lock together confirm one after the other, each with a commit. So all get more time (W3).
    IF l.tickets > before + 1 THEN
        UPDATE fencepost.claims AS q
        SET expires_at = q.since + least(q.ttl, 1000 + 25 * (l.tickets - before)) * interval '1 millisecond'
        WHERE q.namespace = l.namespace AND q.name = l.name AND q.holds AND q.ticket > before;
    END IF;
    RETURN l;
END $$;

-- Takes a lock from its exclusive holder, and hands it on or leaves it free.
CREATE OR REPLACE FUNCTION fencepost.pass_on(l fencepost.locks) RETURNS fencepost.locks LANGUAGE plpgsql AS $$
BEGIN
    l.owner := NULL; -- in the row it is overwritten by the next grant
    l := fencepost.serve(l);
    IF l.owner IS NULL AND l.readers = 0 THEN
        UPDATE fencepost.locks AS k
        SET owner = NULL, ttl = NULL, expires_at = NULL, client = NULL, session = NULL, claimant = NULL
        WHERE k.namespace = l.namespace AND k.name = l.name
        RETURNING k.* INTO l;
    END IF;
    RETURN l;
END $$;

-- Locks a lock's row for a change, checks it, and removes the expired readers and permits. Null if there is no row.
CREATE OR REPLACE FUNCTION fencepost.locked_row(a_namespace text, a_name text) RETURNS fencepost.locks LANGUAGE plpgsql AS $$
DECLARE
    l fencepost.locks;
BEGIN
    PERFORM FROM fencepost.state WHERE started = pg_postmaster_start_time() AND table_oid = tableoid;
    IF NOT FOUND THEN
        PERFORM fencepost.find_epoch();
    END IF;
    SELECT * INTO l FROM fencepost.locks AS k WHERE k.namespace = a_namespace AND k.name BETWEEN a_name AND a_name
    ORDER BY k.name DESC LIMIT 1 FOR NO KEY UPDATE;
    IF FOUND AND (l.fence IS NULL OR l.fence < 0) THEN
        RAISE EXCEPTION 'the last fence of a lock cannot be read' USING ERRCODE = 'FP001';
    ELSIF num_nulls(l.owner, l.ttl, l.expires_at) IN (1, 2) OR octet_length(l.owner) <> 20 OR l.ttl <= 0 OR l.permits <= 0 THEN
        RAISE EXCEPTION 'the row of this lock is damaged: its columns owner, ttl, expires_at and permits do not fit together'
            USING ERRCODE = 'FP001';
    END IF;
    -- The clock went back, or somebody removed the expiry. From now on the lease lasts one TTL at most. Its holder
    -- counts from a renewal in the past, and so expects no more.
    IF l.session IS NULL AND l.expires_at > clock_timestamp() + l.ttl * interval '1 millisecond' THEN
        l.expires_at := clock_timestamp() + l.ttl * interval '1 millisecond';
        UPDATE fencepost.locks AS k SET expires_at = l.expires_at WHERE k.namespace = a_namespace AND k.name = a_name;
    END IF;
    -- No lease of a reader or of permits ends between `looked_at` and `readers_until`. That spares a scan of up to
    -- thousands of rows.
    IF l.readers > 0 THEN
        IF NOT coalesce(clock_timestamp() >= l.looked_at AND clock_timestamp() < l.readers_until, false) THEN
            l := fencepost.without_the_dead(l);
        END IF;
    END IF;
    -- Only after some tickets, to spare most turns the query. The next grant or new waiter writes it into the row.
    IF l.tickets - l.waiters - l.readers > l.first_ticket + 8 THEN
        l.first_ticket := coalesce((
            SELECT q.ticket FROM fencepost.claims AS q
            WHERE q.namespace = a_namespace AND q.name = a_name AND q.ticket >= l.first_ticket ORDER BY q.ticket LIMIT 1
        ), l.tickets + 1);
    END IF;
    RETURN l;
END $$;

-- Removes the expired readers and permits of a lock, and sets `readers_until` to the first end of the remaining leases.
CREATE OR REPLACE FUNCTION fencepost.without_the_dead(l fencepost.locks) RETURNS fencepost.locks LANGUAGE plpgsql AS $$
DECLARE
    living integer;
    until  timestamptz;
    silent integer; -- a client that has missed an offer
BEGIN
    UPDATE fencepost.claims AS q SET expires_at = clock_timestamp() + q.ttl * interval '1 millisecond'
    WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket >= l.first_ticket AND q.holds AND NOT q.in_session
      AND q.expires_at > clock_timestamp() + q.ttl * interval '1 millisecond';
    FOR silent IN
        WITH ended AS (
            DELETE FROM fencepost.claims AS q
            WHERE q.namespace = l.namespace AND q.name = l.name AND q.ticket >= l.first_ticket AND q.holds
              AND NOT fencepost.is_live(q)
            RETURNING q.client, fencepost.is_offer(q.since, q.ttl, q.expires_at) AS was_offer
        )
        SELECT DISTINCT ended.client FROM ended WHERE ended.was_offer
    LOOP
        PERFORM fencepost.call_roll(l, silent);
    END LOOP;
    SELECT count(*), min(CASE WHEN q.in_session THEN '-infinity' ELSE q.expires_at END) INTO living, until
    FROM fencepost.holders(l.namespace, l.name, l.first_ticket) AS q;
    IF l.readers <> living OR l.readers_until IS DISTINCT FROM until THEN
        UPDATE fencepost.locks AS k SET readers = living, looked_at = clock_timestamp(), readers_until = until
        WHERE k.namespace = l.namespace AND k.name = l.name
        RETURNING k.* INTO l;
    END IF;
    RETURN l;
END $$;
