-- What `fencepost fence-table --strict --print orders` of 0.2.0 prints. Do not edit.
DO $fencepost$
-- Makes a table reject each write of a transaction that has set no fence, or an older one than the row has seen.
-- One atomic statement, which you can run again. It also upgrades a table of an earlier release.
-- If the table is up to date, it only reads the catalog, so it takes no lock on the table and waits for nobody.
--
-- It looks up only the table in the caller's search_path, since another role's function there could otherwise run as the
-- installer (see pinned.sql). The declarations come before the path is set, so they qualify their names.
DECLARE
    usual_path pg_catalog.text := pg_catalog.current_setting('search_path');
    target     pg_catalog.regclass := pg_catalog.to_regclass(E'"orders"');
    fence      pg_catalog.name := E'fence';
    -- The expressions for the declared lock of a row, and the columns in them.
    old_lock   pg_catalog.text := E'NULL::text';
    new_lock   pg_catalog.text := E'NULL::text';
    lock_columns pg_catalog.name[] := ARRAY[]::pg_catalog.name[];
    kept_lock  pg_catalog.text;
    home       pg_catalog.regnamespace;
    own_name   pg_catalog.text;
    installed  pg_catalog.text;
    namesake   pg_catalog.regclass;
    tombstones pg_catalog.text;
    former     pg_catalog.text;
    moves      pg_catalog.text;
    missing    pg_catalog.name;
    unreadable pg_catalog.name;
    body       pg_catalog.text;
    routines   pg_catalog.text[];
    pins_text  boolean;
    key        pg_catalog.record;
    relatives  pg_catalog.record;
    member     pg_catalog.record;
    stranger   pg_catalog.record;
    warning    pg_catalog.text;
BEGIN
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    IF target IS NULL THEN
        RAISE invalid_table_definition USING MESSAGE = format('there is no table %s', E'"orders"'),
            HINT = 'check its name, and its schema if that is not `public`';
    END IF;

    -- The function and the tombstones share one name, of at most 63 bytes. A renamed table keeps their old name.
    SELECT relnamespace, format('%s.%I', relnamespace::regnamespace,
        'fencepost_deleted_' || CASE WHEN octet_length(relname) > 45 THEN md5(relname) ELSE relname END)
    INTO home, own_name FROM pg_class WHERE oid = target;
    SELECT format('%s.%I', pronamespace::regnamespace, proname) INTO installed
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
    WHERE tgrelid = target AND tgname IN ('fencepost_before', 'fencepost_after');
    tombstones := coalesce(installed, own_name);
    SELECT min(tgrelid) INTO namesake FROM pg_trigger WHERE tgfoid = to_regprocedure(tombstones || '()')
    HAVING bool_and(tgrelid <> target);
    IF FOUND THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not fenced: %s, a renamed table or a former child, uses %s', target, namesake, tombstones),
            HINT = 'run `fencepost fence-table --strict --remove` on that table, and then fence both';
    END IF;

    -- The trigger has a fixed search_path. There, a plain `=` would miss the operator of a type such as citext.
    SELECT string_agg(format('%I', attname), ', ' ORDER BY place) AS names,
           string_agg(format('OLD.%I', attname), ', ' ORDER BY place) AS old_values,
           string_agg(format('NEW.%I', attname), ', ' ORDER BY place) AS new_values,
           string_agg(format('key_%s', place), ', ' ORDER BY place) AS copies,
           string_agg(format('key_%s %s OLD.%I', place, equals, attname), ' AND ' ORDER BY place) AS is_old,
           string_agg(format('key_%1$s %2$s origin.key_%1$s', place, equals), ' AND ' ORDER BY place) AS is_origin
    INTO key
    FROM pg_constraint JOIN pg_index ON indexrelid = conindid, unnest(conkey) WITH ORDINALITY AS part (number, place),
        pg_attribute, coalesce((
            SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname)
            FROM pg_opclass JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype) = (opcfamily, opcintype, opcintype)
            JOIN pg_operator ON pg_operator.oid = amopopr
            WHERE pg_opclass.oid = indclass[place - 1] AND amopstrategy = 3 -- equality in a B-tree
        ), '=') AS equals
    WHERE conrelid = target AND contype = 'p' AND attrelid = target AND attnum = number;
    IF key.names IS NULL THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: it has no primary key', target),
            HINT = CASE WHEN EXISTS (SELECT FROM pg_inherits WHERE inhrelid = target) THEN 'fence its parent instead'
                ELSE 'add one, so that the fence of a deleted row can be kept' END;
    END IF;

    IF true THEN
        -- A step of strict_table.sql: reads the declared lock back from the source of the table's trigger function.
        -- There it is a list of strings and of columns, as `lock_of` in strict.rs writes it. Without one, nothing changes.
        SELECT substring(prosrc FROM $re$declared := ([(][(](?:E'(?:[^']|'')*'|OLD[.]"(?:[^"]|"")*"::text| [|][|] )+[)] COLLATE "C"[)]);$re$)
        INTO kept_lock FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
        WHERE tgrelid = target AND tgfoid = to_regprocedure(tombstones || '()');
        IF kept_lock IS NOT NULL THEN
            SELECT kept_lock,
                format('((%s) COLLATE "C")', string_agg(coalesce(part[1], 'NEW."' || part[2] || '"::text'), ' || ' ORDER BY place)),
                array_remove(array_agg(replace(part[2], '""', '"')), NULL)
            INTO old_lock, new_lock, lock_columns
            FROM regexp_matches(kept_lock, $re$(E'(?:[^']|'')*')|OLD[.]"((?:[^"]|"")*)"::text$re$, 'g')
                WITH ORDINALITY AS parts (part, place);
        END IF;
    END IF;
    SELECT wanted INTO missing FROM unnest(lock_columns) AS wanted
    WHERE wanted <> fence AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = target AND attname = wanted);
    IF FOUND THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: column %I does not exist', target, missing),
            HINT = 'check the names in the braces of its lock, and declare it again';
    END IF;
    IF strpos(old_lock, format('OLD."%s"', replace(fence, '"', '""'))) > 0 THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: its lock is named by the fence', target),
            HINT = 'name the lock by columns that stay the same, such as the key';
    END IF;
    -- Triggers see such a column as null, so the declared lock would have no effect.
    SELECT attname INTO unreadable FROM pg_attribute WHERE attrelid = target AND attgenerated = 'v'
        AND strpos(old_lock, format('OLD."%s"', replace(attname, '"', '""'))) > 0;
    IF FOUND THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not fenced: triggers cannot read the virtual column %I', target, unreadable),
            HINT = 'make the column STORED, or name the lock by other columns';
    END IF;

    FOR warning IN
-- Returns a row for each reason why the triggers cannot protect a strict table completely: the reason and its cure.
-- All names are qualified, since it also runs by itself, with the role's search_path.
SELECT 'the primary key is DEFERRABLE, so a row can accept a stale fence after a statement has swapped keys; '
    'make the key NOT DEFERRABLE'
FROM pg_catalog.pg_constraint
WHERE conrelid OPERATOR(pg_catalog.=) target AND contype OPERATOR(pg_catalog.=) 'p' AND condeferrable
UNION ALL
SELECT pg_catalog.format('fencepost_set_fence uses the search_path of its caller, where another role could replace what '
    'it calls, and only its owner can update it; run `fence-table` once as %s', proowner::pg_catalog.regrole)
FROM pg_catalog.pg_proc JOIN pg_catalog.pg_class ON relnamespace OPERATOR(pg_catalog.=) pronamespace
WHERE pg_class.oid OPERATOR(pg_catalog.=) target AND proname OPERATOR(pg_catalog.=) 'fencepost_set_fence'
    AND proconfig IS NULL AND NOT pg_catalog.pg_has_role(proowner, 'USAGE')
    LOOP
        RAISE WARNING '%: %', target, warning;
    END LOOP;

    -- The triggers of a table with partitions use one setting for each depth of triggers. Their names start with this.
    moves := (SELECT format('fencepost.move_%s_', md5(tombstones)) FROM pg_class WHERE oid = target AND relkind = 'p');
    former := regexp_replace(tombstones, '(\."?fencepost_)deleted_', '\1former_');
    body := format($body$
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
    moved     boolean := TG_WHEN = 'AFTER' AND TG_OP = 'UPDATE' AND record_image_ne(ROW(%4$s), ROW(%5$s));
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
    advancing := head LIKE '%%:advance';

    IF TG_OP = 'TRUNCATE' THEN
        IF head = txid_current() || ':bypass' THEN
            IF EXISTS (SELECT FROM pg_inherits WHERE TG_RELID IN (inhrelid, inhparent)) OR EXISTS (
                SELECT FROM pg_trigger AS ours JOIN pg_trigger AS other USING (tgfoid)
                WHERE ours.tgrelid = TG_RELID AND ours.tgname = TG_NAME AND other.tgrelid <> TG_RELID
            ) THEN
                RETURN NULL; -- the records also serve other partitions, or the table from which this one was detached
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
            USING ERRCODE = 'FP010', CONSTRAINT = 'fencepost_no_fence',
            HINT = 'use DELETE, or first run SELECT fencepost_bypass_fence().';
    END IF;

    IF (split_part(head, ':', 1) = txid_current()::text
        AND head ~ '^[0-9]+:(?:[1-9][0-9]*|bypass|(?:[1-9][0-9]*|several):(?:advance|write))$'
        AND (leases = '') = (split_part(head, ':', 3) = '')) IS NOT TRUE THEN
        RAISE EXCEPTION 'no fence is set in this transaction, so %% rejects the %%', TG_TABLE_NAME, TG_OP
            USING ERRCODE = 'FP010', CONSTRAINT = 'fencepost_no_fence',
            HINT = 'run SELECT fencepost_add_fence(LOCK, FENCE) after BEGIN. '
                'For maintenance, run SELECT fencepost_bypass_fence() instead.';
    END IF;

    IF TG_OP <> 'INSERT' THEN
        seen := OLD.%1$I;
        declared := %7$s;
        IF TG_WHEN = 'AFTER' OR head NOT LIKE '%%:bypass' THEN
            SELECT lock, advanced INTO recorded, kept FROM %2$s WHERE %9$s AND deleted_at IS NULL;
        END IF;
        owner := CASE WHEN seen > 0 THEN recorded END;
        chosen := coalesce(declared,
            CASE WHEN NOT advancing AND (kept OR strpos(leases, E'\n' || owner || E'\t') > 0) THEN owner END);
    ELSE
        declared := %8$s;
        -- The insert may generate the key, and then nobody can hold its lock. So a new row can have any lock.
        -- A generated column or another trigger can give the row its declared lock after it has got its fence.
        IF strpos(leases || E'\n',
            E'\n' || declared || E'\t' || CASE TG_WHEN WHEN 'AFTER' THEN NEW.%1$I || E'\n' ELSE '' END) > 0
        THEN
            chosen := declared;
        END IF;
    END IF;

    -- PostgreSQL moves a row to another partition by a delete and an insert. It runs their triggers one after the other,
    -- first those before the write, and later those after it. Each one leaves a note for the next in a setting:
    -- the row's fence, `arriving`, the place of the tombstone, and `from` with that place.
    IF %11$L IS NOT NULL AND TG_OP = 'INSERT' THEN
        note := current_setting(%11$L || pg_trigger_depth(), true);
        IF TG_WHEN = 'BEFORE' AND note = NEW.%1$I::text THEN
            PERFORM set_config(%11$L || pg_trigger_depth(), 'arriving', true);
            RETURN NEW; -- the update has chosen its fence
        ELSIF TG_NARGS > 0 THEN -- the trigger `fencepost_a_move`, which runs only for rows that were `arriving`
            PERFORM set_config(%11$L || pg_trigger_depth(), 'from ' || note, true);
            RETURN NULL;
        ELSIF note LIKE 'from (%%' THEN
            SELECT * INTO origin FROM %2$s WHERE ctid = substr(note, 6)::tid;
            moved := FOUND;
            owner := origin.lock;
            kept := origin.advanced;
            chosen := coalesce(owner, chosen);
        END IF;
        note := set_config(%11$L || pg_trigger_depth(), '', true);
    END IF;

    IF leases = '' THEN
        stated := nullif(split_part(head, ':', 2), 'bypass');
        chosen := owner;
        -- A fence without a name may be that of another lock, and would then lock the declared one out.
        IF stated IS NOT NULL AND declared IS NOT NULL THEN
            RAISE EXCEPTION 'this row of %% belongs to the lock %%, and the fence names no lock', TG_TABLE_NAME, declared
                USING ERRCODE = 'FP011', CONSTRAINT = 'fencepost_wrong_lock',
                HINT = 'run SELECT fencepost_add_fence(LOCK, FENCE) in place of set_fence. '
                    'A client of 0.1.2 needs an upgrade.';
        END IF;
    ELSE
        chosen := coalesce(chosen, substr(split_part(leases, E'\t', 1), 2));
        stated := nullif(split_part(split_part(leases, E'\n' || chosen || E'\t', 2), E'\n', 1), '');
        IF stated IS NULL THEN
            RAISE EXCEPTION 'this row of %% belongs to the lock %%', TG_TABLE_NAME, chosen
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
                INSERT INTO %2$s AS entry VALUES (%4$s, 0, NULL, chosen, keeping) ON CONFLICT (%3$s)
                DO UPDATE SET fence = 0, deleted_at = NULL, lock = chosen, advanced = keeping
                WHERE entry.deleted_at IS NULL OR pg_trigger_depth() = 1;
            END IF;
            RETURN NULL;
        END IF;

        -- A change of the key is a delete and an insert, but the row takes its lock and its earlier fences along.
        IF TG_OP <> 'INSERT' THEN
            INSERT INTO %2$s AS tombstone VALUES (%4$s, coalesce(stated, seen), now(), chosen, keeping)
            ON CONFLICT (%3$s) DO UPDATE
            SET fence = greatest(tombstone.fence, excluded.fence), deleted_at = now(), lock = chosen, advanced = keeping
            RETURNING *, ctid INTO origin;
            IF TG_OP = 'DELETE' THEN
                IF %11$L IS NOT NULL THEN
                    note := set_config(%11$L || pg_trigger_depth(), origin.ctid::text, true);
                END IF;
                RETURN NULL;
            END IF;
            declared := %8$s;
        END IF;
        IF moved THEN
            INSERT INTO %6$s AS former SELECT %5$s, lock, fence, left_at FROM %6$s WHERE %10$s ON CONFLICT (%3$s, lock)
            DO UPDATE SET fence = greatest(former.fence, excluded.fence), left_at = now();
        END IF;

        -- This check runs after the write, because only then has the insert waited for a concurrent delete of its key.
        -- Unlike a query, an upsert cannot miss a tombstone that is newer than the transaction's snapshot.
        INSERT INTO %2$s AS tombstone VALUES (%5$s, 0, NULL, chosen, keeping) ON CONFLICT (%3$s)
        DO UPDATE SET fence = tombstone.fence RETURNING fence, lock, advanced, ctid INTO seen, owner, kept, place;
        IF chosen IS NULL THEN
            DELETE FROM %2$s WHERE ctid = place;
        ELSIF seen > 0 OR owner IS DISTINCT FROM chosen OR kept IS DISTINCT FROM keeping THEN
            UPDATE %2$s SET fence = 0, deleted_at = NULL, lock = chosen, advanced = keeping WHERE ctid = place;
        END IF;
        OLD := NEW; -- the rest checks the key of `OLD`
    END IF;

    -- Usually, the fence of the row or the tombstone is the only one that matters.
    IF seen > 0 AND stated IS NOT NULL AND (
        owner IS DISTINCT FROM chosen
        OR leases = '' AND owner IS NOT NULL
        OR CASE WHEN kept THEN TG_WHEN = 'AFTER' ELSE head LIKE '%%:several:%%' END
    ) THEN
        -- A part of strict_trigger.sql. It saves the fences that the row is about to lose, and compares the transaction's
        -- leases with all that are saved. It leaves a stale fence in `stated`, and the newer one in `seen`.
        -- The table has an entry for each lock that the row has left, and two with names that no lock can have:
        --     <tab>unnamed    the highest fence without a name; it binds every lock
        --     <tab>advanced   the highest fence of a lock that has advanced or deleted the row; it binds fences without a name
        DECLARE
            buried  boolean := TG_WHEN = 'AFTER'; -- whether `seen` is the fence of a tombstone
            -- If another trigger writes a row that the statement has just written, `owner` is not up to date yet.
            leaving boolean := CASE WHEN buried THEN true ELSE owner IS DISTINCT FROM chosen
                AND NOT (stated = seen AND pg_trigger_depth() > 1 AND age(OLD.xmin) <= 0) END;
            earlier record;
            offered bigint;
            is_overtaken boolean;
        BEGIN
            INSERT INTO %6$s AS former SELECT %4$s, saved.lock, max(saved.fence) FROM (VALUES
                (leaving, coalesce(owner, declared, E'\tunnamed'), seen),
                (leaving AND (kept OR buried AND owner IS DISTINCT FROM chosen), E'\tadvanced', seen),
                (leases = '' AND chosen IS NOT NULL, E'\tunnamed', stated)
            ) AS saved (is_due, lock, fence) WHERE is_due GROUP BY saved.lock
            ON CONFLICT (%3$s, lock) DO UPDATE SET fence = greatest(former.fence, excluded.fence), left_at = now();

            IF owner <> chosen AND leases <> '' THEN
                seen := 0; -- the fences of two locks cannot be compared
            END IF;
            FOR earlier IN SELECT lock, fence FROM %6$s WHERE %9$s LOOP
                offered := CASE
                    WHEN earlier.lock = chosen OR earlier.lock = E'\tunnamed' AND declared IS NULL THEN stated
                    WHEN earlier.lock = E'\tadvanced' AND leases = '' THEN stated
                    ELSE nullif(split_part(split_part(leases, E'\n' || earlier.lock || E'\t', 2), E'\n', 1), '')::bigint
                END;
                IF offered < earlier.fence THEN
                    stated := offered;
                    seen := earlier.fence;
                    EXIT;
                END IF;
                is_overtaken := is_overtaken OR earlier.lock = chosen AND earlier.fence = stated;
            END LOOP;

            -- This lease had the row before another lock wrote it, so the data that its holder has read is out of date.
            IF is_overtaken AND stated >= seen AND owner <> chosen AND NOT (buried OR advancing) AND declared IS NULL THEN
                RAISE EXCEPTION 'this row of %% belongs to the lock %%', TG_TABLE_NAME, owner
                    USING ERRCODE = 'FP011', CONSTRAINT = 'fencepost_wrong_lock',
                    HINT = 'that lock has written the row since yours did. Protect each row with one lock.';
            END IF;
        END;
    END IF;

    IF stated < seen THEN
        RAISE EXCEPTION 'the fence %% is stale: this row of %% has seen %%', stated, TG_TABLE_NAME, seen
            USING ERRCODE = 'FP002', CONSTRAINT = 'fencepost_stale', DETAIL = seen::text,
            HINT = 'stop the work that the lock protects. If the lock has not passed on, '
                'the row has the fence of another lock or store: reset it.';
    END IF;

    IF TG_OP <> 'DELETE' THEN
        NEW.%1$I := coalesce(stated, NEW.%1$I);
        RETURN NEW;
    ELSIF %11$L IS NOT NULL THEN
        note := set_config(%11$L || pg_trigger_depth(), coalesce(stated, OLD.%1$I)::text, true);
    END IF;
    RETURN OLD;
END
    $body$, fence, tombstones, key.copies, key.old_values, key.new_values, former, old_lock, new_lock,
        key.is_old, key.is_origin, moves);
    -- The text of a time or of bytes depends on the session's settings, but a row must have one lock for all writers.
    -- Each setting costs time in each call, so other tables get none.
    pins_text := EXISTS (
        SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        WHERE attrelid = target AND typcategory IN ('D', 'T', 'U') AND typname <> 'uuid'
            AND strpos(old_lock, format('OLD."%s"', replace(attname, '"', '""'))) > 0
    );

    -- A step of strict_table.sql: lists in `routines` the statements for those of the schema's functions that are missing
    -- or out of date. Only their owner can replace them, and strict_warnings.sql reports those that stay unsafe.
    --
    -- A transaction calls one of the first four before it writes. Each one sets `fencepost.fence` to
    --     TRANSACTION:FENCE, TRANSACTION:bypass, or TRANSACTION:FENCE:MODE and a line `LOCK<tab>FENCE` for each lease.
    -- The setting names its transaction, so a value that somebody sets for a whole session does not count.
    -- With several leases, the first FENCE is the word `several`, which tables of 0.1.2 reject.
    --
    -- A client calls `recheck` from a cursor WITH HOLD, whose query runs during the commit. So the triggers check the rows
    -- that a transaction has only read, also if the program commits by itself. Its statement needs the caller's
    -- permissions and search_path, so this function qualifies its names instead of setting a path.
    SELECT array_agg(format('CREATE OR REPLACE FUNCTION %s.fencepost_%s(%s) RETURNS void LANGUAGE plpgsql %s AS %L',
        home, routine, parameters, 'SET ' || setting, source))
    INTO routines
    FROM (VALUES
        ('set_fence', 'fence bigint', 'bigint', $$ BEGIN
            PERFORM set_config('fencepost.fence', txid_current() || ':' || fence, true);
        END $$),
        ('bypass_fence', '', '', $$ BEGIN
            PERFORM set_config('fencepost.fence', txid_current() || ':bypass', true);
        END $$),
        ('advance', 'lock text, fence bigint', 'text, bigint', $$ BEGIN
            IF (lock ~ '^[^\t\n]+$' AND fence > 0) IS NOT TRUE THEN
                RAISE EXCEPTION 'no fence is set: pass the name of a lock, and a fence above 0' USING ERRCODE = 'FP010';
            END IF;
            PERFORM set_config('fencepost.fence',
                concat(txid_current(), ':', fence, E':advance\n', lock, E'\t', fence), true);
        END $$),
        ('add_fence', 'lock text, fence bigint', 'text, bigint', $$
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
        END $$),
        ('recheck', 'statement text, expected bigint', 'text, bigint', $$
        DECLARE
            updated bigint;
        BEGIN
            EXECUTE statement;
            GET DIAGNOSTICS updated = ROW_COUNT;
            IF updated OPERATOR(pg_catalog.<) expected THEN
                RAISE EXCEPTION 'a named row is deleted, so the table cannot check this commit' USING ERRCODE = 'FP012';
            END IF;
        END $$)
    ) AS wanted (routine, parameters, types, source)
    CROSS JOIN LATERAL (SELECT CASE WHEN routine <> 'recheck' THEN 'search_path=pg_catalog, pg_temp' END) AS path (setting)
    LEFT JOIN pg_proc AS f ON f.oid = to_regprocedure(format('%s.fencepost_%s(%s)', home, routine, types))
    WHERE f.oid IS NULL OR pg_has_role(proowner, 'USAGE') AND (prosrc, proconfig[1]) IS DISTINCT FROM (source, setting);

    IF
        -- A condition of strict_table.sql: the rest of that script would change nothing. It reads only the catalog.
        EXISTS (
            SELECT FROM pg_attribute WHERE attrelid = target AND attname = fence AND atttypid = 'bigint'::regtype AND attgenerated = ''
        )
        AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(tombstones) AND attname = 'lock')
        AND to_regclass(former) IS NOT NULL
        AND routines IS NULL
        AND EXISTS (
            SELECT FROM pg_proc AS f JOIN pg_class AS t ON t.oid = target
            WHERE f.oid = to_regprocedure(tombstones || '()') AND prosrc = body AND prosecdef
                AND proconfig[1:3] = ARRAY['search_path=pg_catalog, pg_temp', 'enable_seqscan=off', 'jit=off']
                AND cardinality(proconfig) = CASE WHEN pins_text THEN 7 ELSE 3 END
                AND has_function_privilege(relowner, f.oid, 'EXECUTE') AND NOT has_function_privilege('public', f.oid, 'EXECUTE')
        )
        -- The table, its partitions and its children have all their triggers, enabled, and not the weaker one of old releases.
        AND NOT EXISTS (
            WITH RECURSIVE family (id) AS (
                SELECT target::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
            )
            SELECT FROM family JOIN pg_class ON pg_class.oid = id, (VALUES
                -- The bits of tgtype: 1 for each row, 2 before, 4 insert, 8 delete, 16 update, 32 truncate.
                ('fencepost_truncate', 34, false), ('fencepost_before', 31, false), ('fencepost_after', 29, false),
                ('fencepost_a_move', 5, true)
            ) AS wanted (trigger_name, trigger_type, is_for_moves)
            WHERE (moves IS NOT NULL OR NOT is_for_moves) AND NOT EXISTS (
                SELECT FROM pg_trigger
                WHERE tgrelid = id AND tgname = trigger_name AND tgtype = trigger_type AND tgenabled IN ('O', 'A')
                    AND tgfoid = to_regprocedure(tombstones || '()') AND tgattr::text = ''
                    AND (tgqual IS NOT NULL) = is_for_moves AND (tgnargs > 0) = is_for_moves
            ) OR (id = target OR NOT relispartition) AND EXISTS (
                SELECT FROM pg_trigger WHERE tgrelid = id AND tgname = 'fencepost_refuse_stale_fence'
            )
        )
    THEN
        PERFORM set_config('search_path', usual_path, true);
        RETURN;
    END IF;

    IF pg_partition_root(target) <> target THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not changed: it is part of %s', target, pg_partition_root(target)),
            HINT = 'fence that table instead, which also covers its partitions';
    END IF;

    -- This statement locks the table, also if it has the column. So two installations run one after the other.
    EXECUTE format('ALTER TABLE %s ADD COLUMN IF NOT EXISTS %I bigint NOT NULL DEFAULT 0', target, fence);
    IF (SELECT atttypid <> 'bigint'::regtype OR attgenerated <> '' FROM pg_attribute
        WHERE attrelid = target AND attname = fence) THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: its column %I is unfit', target, fence),
            HINT = 'make it a bigint that is not generated, or name another column';
    END IF;

    -- A step of strict_table.sql and strict_table_removal.sql, after `target` is locked. It sets `relatives` to the other
    -- tables that a change to `target` or to the function `tombstones` would affect. A field is null if there is none.
    WITH RECURSIVE ancestors (id, depth) AS (
        SELECT inhparent, 1 FROM pg_inherits WHERE inhrelid = target
        UNION SELECT inhparent, depth + 1 FROM pg_inherits JOIN ancestors ON inhrelid = id
    ), family (id) AS (
        SELECT target::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
    ), triggers (id, checks_rows, is_ours) AS (
        SELECT tgrelid, tgname <> 'fencepost_truncate', tgfoid IS NOT DISTINCT FROM to_regprocedure(tombstones || '()')
        FROM pg_trigger WHERE tgname IN ('fencepost_before', 'fencepost_after', 'fencepost_truncate')
    )
    SELECT
        -- The target with all its partitions and children.
        ARRAY(SELECT id FROM family) AS family,
        -- The highest ancestor that is strict, and the highest that uses the same function as the target.
        (SELECT id::regclass FROM ancestors JOIN triggers USING (id) WHERE checks_rows ORDER BY depth DESC LIMIT 1) AS strict_parent,
        (SELECT id::regclass FROM ancestors JOIN triggers USING (id) WHERE is_ours ORDER BY depth DESC LIMIT 1) AS covering_parent,
        -- A child that was fenced on its own, or through another parent.
        (SELECT id::regclass FROM family JOIN triggers USING (id) WHERE checks_rows AND NOT is_ours AND id <> target LIMIT 1) AS strict_child,
        -- After `NO INHERIT`, the function still checks the rows of both tables.
        (SELECT id::regclass FROM triggers WHERE checks_rows AND is_ours AND id NOT IN (TABLE family) LIMIT 1) AS outsider
    INTO relatives;

    IF relatives.strict_parent IS NOT NULL THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not changed: it is part of %s', target, relatives.strict_parent),
            HINT = 'fence that table instead, which also covers its children';
    ELSIF relatives.strict_child IS NOT NULL THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not changed: its child %s has other checks, and would lose their fences', target, relatives.strict_child),
            HINT = 'while nobody writes to that table, run `fencepost fence-table --strict --remove` on it, and then run this again';
    -- Of a former child and its parent, only the table whose name the function has may change it.
    ELSIF relatives.outsider IS NOT NULL AND tombstones <> own_name THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not changed: it still shares its checks with %s', target, relatives.outsider),
            HINT = 'run `fencepost fence-table --strict --remove` on the former child, and then run this again';
    END IF;

    -- The copies of the key have its types and collations, so both tables agree on which keys are equal.
    IF to_regclass(tombstones) IS NULL THEN
        EXECUTE format('CREATE TABLE %s (%s, fence, deleted_at) AS SELECT %s, 0::bigint, now() FROM %s WITH NO DATA',
            tombstones, key.copies, key.names, target);
        EXECUTE format('ALTER TABLE %s ADD PRIMARY KEY (%s)', tombstones, key.copies);
    END IF;

    -- The table of tombstones also records the lock of each live row, in an entry without `deleted_at`.
    -- A column for the lock in the user's table would change `SELECT *`.
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = tombstones::regclass AND attname = 'lock') THEN
        EXECUTE format('ALTER TABLE %s ADD lock text, ADD advanced boolean; DROP TABLE IF EXISTS %s', tombstones, former);
    END IF;
    IF to_regclass(former) IS NULL THEN
        EXECUTE format('
            CREATE TABLE %2$s AS SELECT %3$s, lock, fence, deleted_at AS left_at FROM %1$s WITH NO DATA;
            ALTER TABLE %2$s ADD PRIMARY KEY (%3$s, lock), ALTER left_at SET DEFAULT now(), OWNER TO %4$s',
            tombstones, former, key.copies, (SELECT relowner::regrole FROM pg_class WHERE oid = tombstones::regclass));
    END IF;

    IF routines IS NOT NULL THEN
        EXECUTE array_to_string(routines, ';');
    END IF;

    -- The function runs as its owner, so writers need no permissions on the tombstones.
    EXECUTE format(
        'CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql '
        'SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', tombstones, body);
    -- A plan that was made for an empty table would scan all tombstones for each row.
    -- The cost of a scan that cannot be avoided would then start the JIT compiler.
    EXECUTE format('ALTER FUNCTION %s() SET enable_seqscan = off SET jit = off', tombstones);
    IF pins_text THEN
        EXECUTE format('ALTER FUNCTION %s() SET TimeZone = ''UTC'' SET DateStyle = ISO SET IntervalStyle = postgres '
            'SET bytea_output = hex', tombstones);
    END IF;
    -- Only the table's owner may attach the function to a table. The owner needs that for each new partition.
    EXECUTE format('REVOKE ALL ON FUNCTION %1$s() FROM PUBLIC; GRANT EXECUTE ON FUNCTION %1$s() TO %2$s',
        tombstones, (SELECT relowner::regrole FROM pg_class WHERE oid = target));

    -- Partitions inherit row triggers but no statement triggers. Other child tables inherit neither.
    FOR member IN
        SELECT oid::regclass AS id, relispartition AS inherits FROM pg_class WHERE oid = ANY (relatives.family)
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
    -- PostgreSQL evaluates the condition directly after it has inserted the row. The name makes this trigger run first.
    IF moves IS NOT NULL THEN
        EXECUTE format($create$
            DROP TRIGGER IF EXISTS fencepost_a_move ON %1$s;
            CREATE TRIGGER fencepost_a_move AFTER INSERT ON %1$s FOR EACH ROW
            WHEN (current_setting(%3$L || pg_trigger_depth() + 1, true) = 'arriving')
            EXECUTE FUNCTION %2$s('move')
        $create$, target, tombstones, moves);
    END IF;

    IF installed IS NULL THEN
        -- The last step of strict_table.sql for a table that was not strict: refuses objects with our names that belong to
        -- a stranger. CREATE OR REPLACE keeps the owner, who could later change what the table's writers run, or its fences.
        -- An earlier check would miss an object that is created while the installation waits for the table.
        --
        -- A role is no stranger if it can act as the installer, or as the owner of the table, its schema or the database.
        --
        -- The hint gives the shared functions to the schema's owner, whom every table accepts. The table's own objects go to
        -- the installer, since its trigger function runs as its owner and writes to the side tables.
        SELECT min(format('%s belongs to the role %s', object, owner::regrole)) AS example,
            string_agg(format('ALTER %s %s OWNER TO %s;', kind, object,
                CASE WHEN is_shared THEN nspowner::regrole::text ELSE quote_ident(current_user) END), ' ' ORDER BY object) AS remedy
        INTO stranger
        FROM (
            SELECT 'FUNCTION', oid::regprocedure::text, proowner, proname !~ '^fencepost_deleted_' FROM pg_proc
            WHERE oid = to_regprocedure(tombstones || '()')
                OR pronamespace = home AND proname ~ '^fencepost_(set_fence|bypass_fence|advance|add_fence|recheck)$'
            UNION ALL
            -- The refusal rolls back a side table that this installation has created for the owner of the other one.
            SELECT 'TABLE IF EXISTS', oid::regclass::text, relowner, false FROM pg_class
            WHERE oid IN (tombstones::regclass, former::regclass)
        ) AS used (kind, object, owner, is_shared), pg_class AS t, pg_namespace AS n, pg_database AS d
        WHERE t.oid = target AND n.oid = home AND datname = current_database() AND NOT (
            pg_has_role(owner, current_user, 'MEMBER') OR pg_has_role(owner, relowner, 'MEMBER')
            OR pg_has_role(owner, nspowner, 'MEMBER') OR pg_has_role(owner, datdba, 'MEMBER')
        );
        IF stranger.example IS NOT NULL THEN
            RAISE invalid_table_definition USING
                MESSAGE = format('%s is not fenced: %s, which could then control its writes', target, stranger.example),
                HINT = format('move the table to a schema of its own, or if you trust that role, have an administrator run `%s`',
                    stranger.remedy);
        END IF;
    END IF;
    PERFORM set_config('search_path', usual_path, true); -- the caller's transaction may go on
END
$fencepost$;
