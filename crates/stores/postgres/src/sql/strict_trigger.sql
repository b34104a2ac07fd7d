-- Checks a write to a strict table. Before the write, it chooses the lease and puts its fence into the row.
-- After the write, it records which lock has the row, and checks a new key against its tombstone.
-- The installation fills in: 1 the fence column, 2 the tombstones, 3 their key, 4 and 5 the old and the new key,
-- 6 the earlier fences, 7 and 8 the declared lock of the old and the new row, 9 and 10 the conditions for the records of
-- the old key and of `origin`, 11 the start of the settings' names for a table with partitions, or else null.
DECLARE
    head      text;    -- the first line of the setting `fencepost.fence`
    leases    text;    -- the other lines of the setting; empty for a fence without a lock
    advancing boolean;
    declared  text;
    chosen    text;    -- the lock that has the row after the write
    stated    bigint;  -- the fence of the write; null while the transaction bypasses the check
    owner     text;    -- the lock of the fence that the row has seen, if that is known
    seen      bigint;
    kept      boolean; -- whether that lock has advanced the row, and not only written it
    keeping   boolean; -- the same after the write
    recorded  text;    -- the lock in the row's record, which does not count once the fence is reset
    recording boolean; -- whether an update changes that record
    moved     boolean := TG_WHEN = 'AFTER' AND TG_OP = 'UPDATE' AND record_image_ne(ROW(@old_key@), ROW(@new_key@));
    origin    record;  -- the tombstone at the old key of a row that has moved
    note      text;    -- from the previous trigger of a move between partitions
    place     tid;
BEGIN
    IF TG_WHEN = 'AFTER' AND TG_OP = 'UPDATE' AND NOT moved
        AND current_setting('fencepost.recording', true) IS DISTINCT FROM 'on' THEN
        RETURN NULL; -- the usual case: each row stays with its lock
    END IF;
    head := split_part(current_setting('fencepost.fence', true), E'\n', 1);
    leases := substr(current_setting('fencepost.fence', true), length(head) + 1);
    advancing := head LIKE '%:advance';

    IF TG_OP = 'TRUNCATE' THEN
        IF head = txid_current() || ':bypass' THEN
            IF EXISTS (SELECT FROM pg_inherits WHERE TG_RELID IN (inhrelid, inhparent)) OR EXISTS (
                SELECT FROM pg_trigger AS ours JOIN pg_trigger AS other USING (tgfoid)
                WHERE ours.tgrelid = TG_RELID AND ours.tgname = TG_NAME AND other.tgrelid <> TG_RELID
            ) THEN
                RETURN NULL; -- the records also serve other partitions, or the table from which this one was detached
            END IF;
            DELETE FROM @tombstones@;
            DELETE FROM @former@;
            RETURN NULL;
        END IF;
        -- An older snapshot or a policy could hide rows.
        IF current_setting('transaction_isolation') = 'read committed' AND NOT row_security_active(TG_RELID) THEN
            EXECUTE format('SELECT ctid FROM %s LIMIT 1', TG_RELID::regclass) INTO place;
            IF place IS NULL THEN
                RETURN NULL;
            END IF;
        END IF;
        RAISE EXCEPTION 'TRUNCATE cannot check the fences of %', TG_TABLE_NAME
            USING ERRCODE = 'FP010', CONSTRAINT = 'fencepost_no_fence',
            HINT = 'use DELETE, or first run SELECT fencepost_bypass_fence().';
    END IF;

    IF (split_part(head, ':', 1) = txid_current()::text
        AND head ~ '^[0-9]+:(?:[1-9][0-9]*|bypass|(?:[1-9][0-9]*|several):(?:advance|write))$'
        AND (leases = '') = (split_part(head, ':', 3) = '')) IS NOT TRUE THEN
        RAISE EXCEPTION 'no fence is set in this transaction, so % rejects the %', TG_TABLE_NAME, TG_OP
            USING ERRCODE = 'FP010', CONSTRAINT = 'fencepost_no_fence',
            HINT = 'run SELECT fencepost_add_fence(LOCK, FENCE) after BEGIN. '
                'For maintenance, run SELECT fencepost_bypass_fence() instead.';
    END IF;

    IF TG_OP <> 'INSERT' THEN
        seen := OLD.@fence@;
        declared := @old_lock@;
        IF TG_WHEN = 'AFTER' OR head NOT LIKE '%:bypass' THEN
            SELECT lock, advanced INTO recorded, kept FROM @tombstones@ WHERE @is_old_key@ AND deleted_at IS NULL;
        END IF;
        owner := CASE WHEN seen > 0 THEN recorded END;
        chosen := coalesce(declared,
            CASE WHEN NOT advancing AND (kept OR strpos(leases, E'\n' || owner || E'\t') > 0) THEN owner END);
    ELSE
        declared := @new_lock@;
        -- The insert may generate the key, and then nobody can hold its lock. So a new row can have any lock.
        -- A generated column or another trigger can give the row its declared lock after it has got its fence.
        IF strpos(leases || E'\n',
            E'\n' || declared || E'\t' || CASE TG_WHEN WHEN 'AFTER' THEN NEW.@fence@ || E'\n' ELSE '' END) > 0
        THEN
            chosen := declared;
        END IF;
    END IF;

    -- PostgreSQL moves a row to another partition by a delete and an insert. It runs their triggers one after the other,
    -- first those before the write, and later those after it. Each one leaves a note for the next in a setting:
    -- the row's fence, `arriving`, the place of the tombstone, and `from` with that place.
    IF @moves@ IS NOT NULL AND TG_OP = 'INSERT' THEN
        note := current_setting(@moves@ || pg_trigger_depth(), true);
        IF TG_WHEN = 'BEFORE' AND note = NEW.@fence@::text THEN
            PERFORM set_config(@moves@ || pg_trigger_depth(), 'arriving', true);
            RETURN NEW; -- the update has chosen its fence
        ELSIF TG_NARGS > 0 THEN -- the trigger `fencepost_a_move`, which runs only for rows that were `arriving`
            PERFORM set_config(@moves@ || pg_trigger_depth(), 'from ' || note, true);
            RETURN NULL;
        ELSIF note LIKE 'from (%' THEN
            SELECT * INTO origin FROM @tombstones@ WHERE ctid = substr(note, 6)::tid;
            moved := FOUND;
            owner := origin.lock;
            kept := origin.advanced;
            chosen := coalesce(owner, chosen);
        END IF;
        note := set_config(@moves@ || pg_trigger_depth(), '', true);
    END IF;

    IF leases = '' THEN
        stated := nullif(split_part(head, ':', 2), 'bypass');
        chosen := owner;
        -- A fence without a name may be that of another lock, and would then lock the declared one out.
        IF stated IS NOT NULL AND declared IS NOT NULL THEN
            RAISE EXCEPTION 'this row of % belongs to the lock %, and the fence names no lock', TG_TABLE_NAME, declared
                USING ERRCODE = 'FP011', CONSTRAINT = 'fencepost_wrong_lock',
                HINT = 'run SELECT fencepost_add_fence(LOCK, FENCE) in place of set_fence. '
                    'A client of 0.1.2 needs an upgrade.';
        END IF;
    ELSE
        chosen := coalesce(chosen, substr(split_part(leases, E'\t', 1), 2));
        stated := nullif(split_part(split_part(leases, E'\n' || chosen || E'\t', 2), E'\n', 1), '');
        IF stated IS NULL THEN
            RAISE EXCEPTION 'this row of % belongs to the lock %', TG_TABLE_NAME, chosen
                USING ERRCODE = 'FP011', CONSTRAINT = 'fencepost_wrong_lock',
                HINT = 'hold that lock too, and add its fence. If the row has passed to your lock, advance it first.';
        END IF;
    END IF;
    keeping := advancing OR (kept AND owner = chosen) IS TRUE;
    IF TG_OP = 'UPDATE' AND stated IS NOT NULL AND (recorded IS DISTINCT FROM chosen OR keeping <> kept) THEN
        recording := set_config('fencepost.recording', 'on', true);
    END IF;

    IF TG_WHEN = 'AFTER' THEN
        IF TG_OP = 'UPDATE' AND NOT moved THEN
            -- Another trigger can update a new row before this one has checked the tombstone, which must then stay.
            IF recording THEN
                INSERT INTO @tombstones@ AS entry VALUES (@old_key@, 0, NULL, chosen, keeping) ON CONFLICT (@key_copies@)
                DO UPDATE SET fence = 0, deleted_at = NULL, lock = chosen, advanced = keeping
                WHERE entry.deleted_at IS NULL OR pg_trigger_depth() = 1;
            END IF;
            RETURN NULL;
        END IF;

        -- A change of the key is a delete and an insert, but the row takes its lock and its earlier fences along.
        IF TG_OP <> 'INSERT' THEN
            INSERT INTO @tombstones@ AS tombstone VALUES (@old_key@, coalesce(stated, seen), now(), chosen, keeping)
            ON CONFLICT (@key_copies@) DO UPDATE
            SET fence = greatest(tombstone.fence, excluded.fence), deleted_at = now(), lock = chosen, advanced = keeping
            RETURNING *, ctid INTO origin;
            IF TG_OP = 'DELETE' THEN
                IF @moves@ IS NOT NULL THEN
                    note := set_config(@moves@ || pg_trigger_depth(), origin.ctid::text, true);
                END IF;
                RETURN NULL;
            END IF;
            declared := @new_lock@;
        END IF;
        IF moved THEN
            INSERT INTO @former@ AS former SELECT @new_key@, lock, fence, left_at FROM @former@ WHERE @is_origin_key@ ON CONFLICT (@key_copies@, lock)
            DO UPDATE SET fence = greatest(former.fence, excluded.fence), left_at = now();
        END IF;

        -- This check runs after the write, because only then has the insert waited for a concurrent delete of its key.
        -- Unlike a query, an upsert cannot miss a tombstone that is newer than the transaction's snapshot.
        INSERT INTO @tombstones@ AS tombstone VALUES (@new_key@, 0, NULL, chosen, keeping) ON CONFLICT (@key_copies@)
        DO UPDATE SET fence = tombstone.fence RETURNING fence, lock, advanced, ctid INTO seen, owner, kept, place;
        IF chosen IS NULL THEN
            DELETE FROM @tombstones@ WHERE ctid = place;
        ELSIF seen > 0 OR owner IS DISTINCT FROM chosen OR kept IS DISTINCT FROM keeping THEN
            UPDATE @tombstones@ SET fence = 0, deleted_at = NULL, lock = chosen, advanced = keeping WHERE ctid = place;
        END IF;
        OLD := NEW; -- the rest checks the key of `OLD`
    END IF;

    -- Usually, the fence of the row or the tombstone is the only one that matters.
    IF seen > 0 AND stated IS NOT NULL AND (
        owner IS DISTINCT FROM chosen
        OR leases = '' AND owner IS NOT NULL
        OR CASE WHEN kept THEN TG_WHEN = 'AFTER' ELSE head LIKE '%:several:%' END
    ) THEN
{earlier_fences}    END IF;

    IF stated < seen THEN
        RAISE EXCEPTION 'the fence % is stale: this row of % has seen %', stated, TG_TABLE_NAME, seen
            USING ERRCODE = 'FP002', CONSTRAINT = 'fencepost_stale', DETAIL = seen::text,
            HINT = 'stop the work that the lock protects. If the lock has not passed on, '
                'the row has the fence of another lock or store: reset it.';
    END IF;

    IF TG_OP <> 'DELETE' THEN
        NEW.@fence@ := coalesce(stated, NEW.@fence@);
        RETURN NEW;
    ELSIF @moves@ IS NOT NULL THEN
        note := set_config(@moves@ || pg_trigger_depth(), coalesce(stated, OLD.@fence@)::text, true);
    END IF;
    RETURN OLD;
END
