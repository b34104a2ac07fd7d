-- What `fencepost fence-table --strict --print accounts` of 0.1.3 prints. Do not edit.
DO $fencepost$
-- Makes a table reject each write of a transaction that has set no fence, or an older one than the row has seen.
-- One atomic statement, which you can run again. It also upgrades a table of an earlier release.
DECLARE
    target     regclass := to_regclass(E'"accounts"');
    fence      name := E'fence';
    home       regnamespace;
    installed  text;
    tombstones text;
    former     text;
    key        record;
    member     record;
BEGIN
    IF target IS NULL THEN
        RAISE invalid_table_definition USING MESSAGE = format('there is no table %s', E'"accounts"'),
            HINT = 'check its name, and its schema if that is not `public`';
    END IF;

    -- The function and the tombstones share one name, of at most 63 bytes. A renamed table keeps their old name.
    SELECT relnamespace, format('%s.%I', relnamespace::regnamespace,
        'fencepost_deleted_' || CASE WHEN octet_length(relname) > 45 THEN md5(relname) ELSE relname END)
    INTO home, tombstones FROM pg_class WHERE oid = target;
    SELECT format('%s.%I', pronamespace::regnamespace, proname) INTO installed
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid WHERE tgrelid = target AND tgname = 'fencepost_before';
    IF installed IS NOT NULL THEN
        tombstones := installed;
    ELSIF EXISTS (SELECT FROM pg_trigger WHERE tgfoid = to_regprocedure(tombstones || '()')) THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not fenced: a renamed table uses %s', target, tombstones),
            HINT = 'run `fencepost fence-table --strict --remove` on that table, and then fence both';
    END IF;

    SELECT string_agg(format('%I', attname), ', ' ORDER BY place) AS names,
           string_agg(format('OLD.%I', attname), ', ' ORDER BY place) AS old_values,
           string_agg(format('NEW.%I', attname), ', ' ORDER BY place) AS new_values,
           string_agg(format('key_%s', place), ', ' ORDER BY place) AS copies
    INTO key
    FROM pg_constraint, unnest(conkey) WITH ORDINALITY AS part (number, place), pg_attribute
    WHERE conrelid = target AND contype = 'p' AND attrelid = target AND attnum = number;
    IF key.names IS NULL THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: it has no primary key', target),
            HINT = 'add one, so that the fence of a deleted row can be kept';
    END IF;

    EXECUTE format('ALTER TABLE %s ADD COLUMN IF NOT EXISTS %I bigint NOT NULL DEFAULT 0', target, fence);
    IF (SELECT atttypid <> 'bigint'::regtype OR attgenerated <> '' FROM pg_attribute
        WHERE attrelid = target AND attname = fence) THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: its column %I is unfit', target, fence),
            HINT = 'make it a bigint that is not generated, or name another column';
    END IF;

    -- The copies of the key have its types and collations, so both tables agree on which keys are equal.
    IF to_regclass(tombstones) IS NULL THEN
        EXECUTE format('CREATE TABLE %s (%s, fence, deleted_at) AS SELECT %s, 0::bigint, now() FROM %s WITH NO DATA',
            tombstones, key.copies, key.names, target);
        EXECUTE format('ALTER TABLE %s ADD PRIMARY KEY (%s)', tombstones, key.copies);
    END IF;

    -- The table of tombstones also records the lock of each live row, in an entry without `deleted_at`.
    -- A column for the lock in the user's table would change `SELECT *`.
    former := regexp_replace(tombstones, '(\."?fencepost_)deleted_', '\1former_');
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = tombstones::regclass AND attname = 'lock') THEN
        EXECUTE format('
            ALTER TABLE %1$s ADD lock text, ADD advanced boolean;
            DROP TABLE IF EXISTS %2$s;
            CREATE TABLE %2$s AS SELECT %3$s, lock, fence, deleted_at AS left_at FROM %1$s WITH NO DATA;
            ALTER TABLE %2$s ADD PRIMARY KEY (%3$s, lock), ALTER left_at SET DEFAULT now(), OWNER TO %4$s',
            tombstones, former, key.copies, (SELECT relowner::regrole FROM pg_class WHERE oid = tombstones::regclass));
    END IF;

    BEGIN
        EXECUTE format('SELECT %s FROM %s AS old LIMIT 0', E'NULL::text', target);
    EXCEPTION WHEN undefined_column THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: %s', target, SQLERRM),
            HINT = 'check the names in the braces of its lock';
    END;
    IF strpos(E'NULL::text', format('OLD."%s"', replace(fence, '"', '""'))) > 0 THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: its lock is named by the fence', target),
            HINT = 'name the lock by columns that stay the same, such as the key';
    END IF;

-- The functions that a transaction calls before it writes. Each one sets `fencepost.fence` to
--     TRANSACTION:FENCE, TRANSACTION:bypass, or TRANSACTION:FENCE:MODE and a line `LOCK<tab>FENCE` for each lease.
-- The setting names its transaction, so a value that somebody sets for a whole session does not count.
-- With several leases, the first FENCE is the word `several`, which tables of 0.1.2 reject.
IF to_regprocedure(format('%s.fencepost_set_fence(bigint)', home)) IS NULL THEN
    EXECUTE format($create$
        CREATE FUNCTION %1$s.fencepost_set_fence(fence bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
            PERFORM set_config('fencepost.fence', txid_current() || ':' || fence, true);
        END $$;
        CREATE OR REPLACE FUNCTION %1$s.fencepost_bypass_fence() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
            PERFORM set_config('fencepost.fence', txid_current() || ':bypass', true);
        END $$
    $create$, home);
END IF;
IF to_regprocedure(format('%s.fencepost_advance(text, bigint)', home)) IS NULL THEN
    EXECUTE format($create$
        CREATE FUNCTION %1$s.fencepost_advance(lock text, fence bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
            IF (lock ~ '^[^\t\n]+$' AND fence > 0) IS NOT TRUE THEN
                RAISE EXCEPTION 'no fence is set: pass the name of a lock, and a fence above 0' USING ERRCODE = 'FP010';
            END IF;
            PERFORM set_config('fencepost.fence',
                concat(txid_current(), ':', fence, E':advance\n', lock, E'\t', fence), true);
        END $$;
        CREATE OR REPLACE FUNCTION %1$s.fencepost_add_fence(lock text, fence bigint) RETURNS void LANGUAGE plpgsql AS $$
        DECLARE
            earlier text := substring(current_setting('fencepost.fence', true)
                FROM '^' || txid_current() || ':\w+:write(\n.*)');
        BEGIN
            IF (lock ~ '^[^\t\n]+$' AND fence > 0) IS NOT TRUE THEN
                RAISE EXCEPTION 'no fence is set: pass the name of a lock, and a fence above 0' USING ERRCODE = 'FP010';
            END IF;
            PERFORM set_config('fencepost.fence', concat(txid_current(), ':',
                CASE WHEN earlier IS NULL THEN fence::text ELSE 'several' END, ':write',
                earlier, E'\n', lock, E'\t', fence), true);
        END $$
    $create$, home);
END IF;
-- A client calls this function from a cursor WITH HOLD, whose query runs during the commit. So the triggers check the rows that
-- a transaction has only read, also if the program commits by itself. The statement runs with the caller's permissions.
IF to_regprocedure(format('%s.fencepost_recheck(text, bigint)', home)) IS NULL THEN
    EXECUTE format($create$
        CREATE FUNCTION %1$s.fencepost_recheck(statement text, expected bigint) RETURNS void LANGUAGE plpgsql AS $$
        DECLARE
            updated bigint;
        BEGIN
            EXECUTE statement;
            GET DIAGNOSTICS updated = ROW_COUNT;
            IF updated < expected THEN
                RAISE EXCEPTION 'a named row is deleted, so the table cannot check this commit' USING ERRCODE = 'FP012';
            END IF;
        END $$
    $create$, home);
END IF;

    -- The function runs as its owner, so writers need no permissions on the tombstones.
    EXECUTE format(
        'CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql '
        'SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', tombstones, format($body$
-- Checks a write to a strict table. Before the write, it chooses the lease and puts its fence into the row.
-- After the write, it also records which lock has the row.
-- The installation fills in: 1 the fence column, 2 the tombstones, 3 their key, 4 and 5 the old and the new key,
-- 6 the fences of former locks, 7 and 8 the declared lock of the old and the new row.
DECLARE
    head      text;    -- the first line of the setting `fencepost.fence`
    leases    text;    -- the other lines of the setting; empty for a fence without a lock
    advancing boolean;
    declared  text;
    chosen    text;    -- the lock under which the row is written
    stated    bigint;  -- its fence; null while the transaction bypasses the check
    owner     text;    -- the lock of the fence that the row has seen, if that is known
    seen      bigint;
    kept      boolean; -- whether that lock has advanced the row, and not only written it
    recording boolean; -- whether an update changes `owner` or `kept`
    earlier   bigint;
    place     tid;
    moved     boolean := TG_WHEN = 'AFTER' AND TG_OP = 'UPDATE' AND record_image_ne(ROW(%4$s), ROW(%5$s));
    step      text;
BEGIN
    IF TG_WHEN = 'AFTER' AND TG_OP = 'UPDATE' AND NOT moved
        AND current_setting('fencepost.recording', true) IS DISTINCT FROM 'on' THEN
        RETURN NULL; -- the usual case: each row stays with its lock
    END IF;
    head := split_part(current_setting('fencepost.fence', true), E'\n', 1);
    leases := substr(current_setting('fencepost.fence', true), length(head) + 1);
    advancing := head LIKE '%%:advance';

    IF TG_OP = 'TRUNCATE' THEN
        IF head = txid_current() || ':bypass' THEN
            IF EXISTS (SELECT FROM pg_inherits WHERE TG_RELID IN (inhrelid, inhparent)) THEN
                RETURN NULL; -- the records also serve other partitions
            END IF;
            DELETE FROM %2$s;
            DELETE FROM %6$s;
            RETURN NULL;
        END IF;
        -- An older snapshot or a policy could hide rows.
        IF current_setting('transaction_isolation') = 'read committed' AND NOT row_security_active(TG_RELID) THEN
            EXECUTE format('SELECT ctid FROM %%s LIMIT 1', TG_RELID::regclass) INTO place;
            IF place IS NULL THEN
                RETURN NULL;
            END IF;
        END IF;
        RAISE EXCEPTION 'TRUNCATE cannot check the fences of %%', TG_TABLE_NAME
            USING ERRCODE = 'FP010', HINT = 'use DELETE, or first run SELECT fencepost_bypass_fence().';
    END IF;

    IF (split_part(head, ':', 1) = txid_current()::text
        AND head ~ '^[0-9]+:(?:[1-9][0-9]*|bypass|(?:[1-9][0-9]*|several):(?:advance|write))$'
        AND (leases = '') = (split_part(head, ':', 3) = '')) IS NOT TRUE THEN
        RAISE EXCEPTION 'no fence is set in this transaction, so %% rejects the %%', TG_TABLE_NAME, TG_OP
            USING ERRCODE = 'FP010', HINT = 'run SELECT fencepost_add_fence(LOCK, FENCE) after BEGIN. '
                'For maintenance, run SELECT fencepost_bypass_fence() instead.';
    END IF;

    IF TG_OP <> 'INSERT' THEN
        seen := OLD.%1$I;
    END IF;
    IF leases = '' THEN
        stated := nullif(split_part(head, ':', 2), 'bypass');
        -- A fence without a name may be that of another lock, and would then lock the declared one out.
        declared := CASE WHEN TG_OP = 'INSERT' THEN %8$s ELSE %7$s END;
        IF stated IS NOT NULL AND declared IS NOT NULL THEN
            RAISE EXCEPTION 'this row of %% belongs to the lock %%, and the fence names no lock', TG_TABLE_NAME, declared
                USING ERRCODE = 'FP011', HINT = 'run SELECT fencepost_add_fence(LOCK, FENCE), or upgrade the client.';
        END IF;
    ELSE
        IF TG_OP = 'INSERT' THEN
            -- The insert may generate the key, and then nobody can hold its lock. So a new row can have any lock.
            declared := CASE WHEN strpos(leases, E'\n' || %8$s || E'\t') > 0 THEN %8$s END;
        ELSE
            declared := %7$s;
            IF seen > 0 THEN
                SELECT lock, advanced INTO owner, kept FROM %2$s WHERE (%3$s) = (%4$s) AND deleted_at IS NULL;
            END IF;
        END IF;
        chosen := coalesce(declared,
            CASE WHEN NOT advancing AND (kept OR strpos(leases, E'\n' || owner || E'\t') > 0) THEN owner END,
            substr(split_part(leases, E'\t', 1), 2));
        stated := nullif(split_part(split_part(leases, E'\n' || chosen || E'\t', 2), E'\n', 1), '');
        IF stated IS NULL THEN
            RAISE EXCEPTION 'this row of %% belongs to the lock %%', TG_TABLE_NAME, chosen USING ERRCODE = 'FP011',
                HINT = 'hold that lock too, and add its fence. If the row has passed to your lock, advance it first.';
        ELSIF TG_OP = 'UPDATE' AND (owner = chosen AND (kept OR NOT advancing)) IS NOT TRUE THEN
            recording := set_config('fencepost.recording', 'on', true);
        END IF;
    END IF;

    -- A change of the key leaves one row and enters another.
    FOREACH step IN ARRAY CASE WHEN moved THEN ARRAY['DELETE', 'INSERT'] ELSE ARRAY[TG_OP] END LOOP
        IF step = 'INSERT' AND TG_WHEN = 'AFTER' THEN
            -- This check runs after the write, because only then has the insert waited for a concurrent delete of its key.
            -- Unlike a query, an upsert cannot miss a tombstone that is newer than the transaction's snapshot.
            INSERT INTO %2$s AS tombstone VALUES (%5$s, 0, NULL, chosen, advancing OR kept) ON CONFLICT (%3$s)
            DO UPDATE SET fence = tombstone.fence RETURNING fence, lock, ctid INTO seen, owner, place;
            IF chosen IS NULL THEN
                DELETE FROM %2$s WHERE ctid = place;
            ELSIF seen > 0 OR owner IS DISTINCT FROM chosen THEN
                UPDATE %2$s SET fence = 0, deleted_at = NULL, lock = chosen, advanced = advancing OR kept
                WHERE ctid = place;
            END IF;
            -- The transaction can hold the tombstone's lock beside the chosen one.
            earlier := nullif(split_part(split_part(leases, E'\n' || owner || E'\t', 2), E'\n', 1), '');
            IF earlier < seen THEN
                chosen := owner;
                stated := earlier;
            END IF;
        END IF;

        -- The fences of two locks cannot be compared. So the row keeps the fence of each lock that it leaves.
        IF owner <> chosen THEN
            EXIT WHEN TG_WHEN = 'BEFORE';
            IF step = 'INSERT' THEN
                INSERT INTO %6$s AS former VALUES (%5$s, owner, seen) ON CONFLICT (%3$s, lock)
                DO UPDATE SET fence = greatest(former.fence, excluded.fence), left_at = now();
                seen := (SELECT fence FROM %6$s WHERE (%3$s) = (%5$s) AND lock = chosen);
            ELSE
                INSERT INTO %6$s AS former VALUES (%4$s, owner, seen) ON CONFLICT (%3$s, lock)
                DO UPDATE SET fence = greatest(former.fence, excluded.fence), left_at = now();
                seen := (SELECT fence FROM %6$s WHERE (%3$s) = (%4$s) AND lock = chosen);
                -- This lease had the row before another lock wrote it, so the data that its holder has read is out of date.
                IF stated = seen AND NOT advancing AND declared IS NULL THEN
                    RAISE EXCEPTION 'this row of %% belongs to the lock %%', TG_TABLE_NAME, owner USING ERRCODE = 'FP011',
                        HINT = 'that lock has written the row since yours did. Protect each row with one lock.';
                END IF;
                kept := false;
            END IF;
        END IF;

        IF stated < seen THEN
            RAISE EXCEPTION 'the fence %% is stale: this row of %% has seen %%', stated, TG_TABLE_NAME, seen
                USING ERRCODE = 'FP002', DETAIL = seen::text,
                HINT = 'stop the work that the lock protects. If the lock has not passed on, '
                    'the row has the fence of another lock or store: reset it.';
        END IF;

        IF TG_WHEN = 'BEFORE' THEN
            EXIT;
        ELSIF step = 'DELETE' THEN
            INSERT INTO %2$s AS tombstone VALUES (%4$s, coalesce(stated, OLD.%1$I), now(), chosen) ON CONFLICT (%3$s)
            DO UPDATE SET fence = greatest(tombstone.fence, excluded.fence), deleted_at = now(),
                lock = coalesce(chosen, tombstone.lock);
        ELSIF step = 'UPDATE' AND recording THEN
            INSERT INTO %2$s VALUES (%4$s, 0, NULL, chosen, advancing) ON CONFLICT (%3$s)
            DO UPDATE SET fence = 0, deleted_at = NULL, lock = chosen, advanced = advancing;
        END IF;
    END LOOP;

    IF TG_OP = 'DELETE' THEN
        RETURN OLD;
    END IF;
    NEW.%1$I := coalesce(stated, NEW.%1$I);
    RETURN NEW;
END
    $body$, fence, tombstones, key.copies, key.old_values, key.new_values, former, E'NULL::text', E'NULL::text'));
    -- A plan that was made for an empty table would scan all tombstones for each row.
    -- The cost of a scan that cannot be avoided would then start the JIT compiler.
    EXECUTE format('ALTER FUNCTION %s() SET enable_seqscan = off SET jit = off', tombstones);
    -- The text of a time or of bytes depends on the session's settings, but a row must have one lock for all writers.
    -- Each setting costs time in each call, so other tables get none.
    IF EXISTS (
        SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        WHERE attrelid = target AND typcategory IN ('D', 'T', 'U') AND typname <> 'uuid'
            AND strpos(E'NULL::text', format('OLD."%s"', replace(attname, '"', '""'))) > 0
    ) THEN
        EXECUTE format('ALTER FUNCTION %s() SET TimeZone = ''UTC'' SET DateStyle = ISO SET IntervalStyle = postgres '
            'SET bytea_output = hex', tombstones);
    END IF;
    -- Only the table's owner may attach the function to a table. The owner needs that for each new partition.
    EXECUTE format('REVOKE ALL ON FUNCTION %1$s() FROM PUBLIC; GRANT EXECUTE ON FUNCTION %1$s() TO %2$s',
        tombstones, (SELECT relowner::regrole FROM pg_class WHERE oid = target));

    -- Partitions inherit row triggers but no statement triggers. Other child tables inherit neither.
    FOR member IN
        WITH RECURSIVE family (id) AS (
            SELECT target::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
        )
        SELECT id::regclass, relispartition AND id <> target AS inherits FROM family JOIN pg_class ON oid = id
    LOOP
        EXECUTE format('
            DROP TRIGGER IF EXISTS fencepost_truncate ON %1$s;
            CREATE TRIGGER fencepost_truncate BEFORE TRUNCATE ON %1$s EXECUTE FUNCTION %2$s()', member.id, tombstones);
        CONTINUE WHEN member.inherits;
        EXECUTE format('
            DROP TRIGGER IF EXISTS fencepost_refuse_stale_fence ON %1$s;
            DROP TRIGGER IF EXISTS fencepost_before ON %1$s;
            DROP TRIGGER IF EXISTS fencepost_after ON %1$s;
            CREATE TRIGGER fencepost_before BEFORE %3$s ON %1$s FOR EACH ROW EXECUTE FUNCTION %2$s();
            CREATE TRIGGER fencepost_after AFTER %3$s ON %1$s FOR EACH ROW EXECUTE FUNCTION %2$s()',
            member.id, tombstones, 'INSERT OR UPDATE OR DELETE');
    END LOOP;
END
$fencepost$;
