-- Releases whose commit does not wait for the disk if it notifies a waiter. A commit with a NOTIFY holds a lock of the
-- whole server until it ends, and all other commits with a NOTIFY wait for that lock.
--
-- Both functions return what `release` returns. The word ' async' follows if the commit did not wait. The caller must
-- then wait for the disk itself, see `release.rs`.

-- Like `release`. It has the same first update, written in full; see `take`.
CREATE OR REPLACE FUNCTION fencepost.release_async(a_namespace text, a_name text, a_owner bytea) RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE fencepost.locks AS k
    SET owner = NULL, ttl = NULL, expires_at = NULL, client = NULL, session = NULL, claimant = NULL
    WHERE k.namespace OPERATOR(pg_catalog.=) a_namespace AND k.name OPERATOR(pg_catalog.=) a_name
      AND k.owner OPERATOR(pg_catalog.=) a_owner AND k.waiters OPERATOR(pg_catalog.=) 0
      AND k.expires_at OPERATOR(pg_catalog.>) pg_catalog.clock_timestamp();
    IF FOUND THEN
        RETURN 'released';
    ELSIF fencepost.give_to_first(a_namespace, a_name, a_owner) THEN
        PERFORM pg_catalog.set_config('synchronous_commit', 'off', true);
        RETURN 'released async';
    END IF;
    RETURN fencepost.give_back_async(a_namespace, ARRAY[a_name], a_owner);
END $$;

-- Like `give_back` for one name, and like `release_several` for more.
CREATE OR REPLACE FUNCTION fencepost.give_back_async(a_namespace text, a_names text[], a_owner bytea) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    answer text;
    unused text; -- an assignment is faster than PERFORM
BEGIN
    IF cardinality(a_names) = 1 THEN
        answer := fencepost.give_back(a_namespace, a_names[1], a_owner);
    ELSE
        answer := fencepost.release_several(a_namespace, a_names, a_owner);
    END IF;
    -- A waiter that leaves its queue has turned the wait off already, and needs none afterwards.
    IF current_setting('fencepost_offer.notified', true) = 'yes' AND current_setting('synchronous_commit') <> 'off' THEN
        unused := set_config('synchronous_commit', 'off', true);
        RETURN answer || ' async';
    END IF;
    RETURN answer;
END $$;

-- How many bytes of the WAL the server has written, and how many of them are on its disk. It changes nothing.
--
-- Both are null if that says too little: commits also wait for a standby, or the server has a storage of its own.
CREATE OR REPLACE FUNCTION fencepost.wal_progress(OUT written bigint, OUT flushed bigint) LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('synchronous_standby_names') = '' AND to_regproc('aurora_version') IS NULL
        AND coalesce(current_setting('neon.timeline_id', true), '') = ''
    THEN
        written := pg_current_wal_insert_lsn() - '0/0';
        flushed := pg_current_wal_flush_lsn() - '0/0';
    END IF;
EXCEPTION WHEN feature_not_supported OR object_not_in_prerequisite_state OR insufficient_privilege THEN
    written := NULL;
END $$;
