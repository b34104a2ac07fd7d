-- Makes a table reject each write of a transaction that has set no fence, or an older one than the row has seen.
-- One atomic statement, which you can run again. It also upgrades a table of an earlier release.
-- If the table is up to date, it only reads the catalog, so it takes no lock on the table and waits for nobody.
--
-- It looks up only the table in the caller's search_path, since another role's function there could otherwise run as the
-- installer (see pinned.sql). The declarations come before the path is set, so they qualify their names.
DECLARE
    usual_path pg_catalog.text := pg_catalog.current_setting('search_path');
    target     pg_catalog.regclass := pg_catalog.to_regclass({table});
    fence      pg_catalog.name := {column};
    -- The expressions for the declared lock of a row, and the columns in them.
    old_lock   pg_catalog.text := {old_lock};
    new_lock   pg_catalog.text := {new_lock};
    lock_columns pg_catalog.name[] := ARRAY[{lock_columns}]::pg_catalog.name[];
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
        RAISE invalid_table_definition USING MESSAGE = format('there is no table %s', {table}),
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
                WHEN (SELECT relkind FROM pg_class WHERE oid = target) = 'v' THEN 'fence the table below this view, which also covers its views'
                ELSE 'add one, so that the fence of a deleted row can be kept' END;
    END IF;

    -- Only a key WITHOUT OVERLAPS is an exclusion constraint too. strict_warnings.sql reports it for an existing table.
    IF installed IS NULL AND EXISTS (SELECT FROM pg_index WHERE indrelid = target AND indisprimary AND indisexclusion) THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not fenced: its key is WITHOUT OVERLAPS, so a stale holder could insert a deleted row '
                'again with another period', target),
            HINT = 'use transaction locks for this table, or name a row of a strict table to which these rows belong';
    END IF;

    IF {keeps_lock} THEN
{kept_lock}    END IF;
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
{warnings}    LOOP
        RAISE WARNING '%: %', target, warning;
    END LOOP;

    -- The triggers of a table with partitions use one setting for each depth of triggers. Their names start with this.
    moves := (SELECT format('fencepost.move_%s_', md5(tombstones)) FROM pg_class WHERE oid = target AND relkind = 'p');
    former := regexp_replace(tombstones, '(\."?fencepost_)deleted_', '\1former_');
    body := format($body$
{trigger}    $body$, fence, tombstones, key.copies, key.old_values, key.new_values, former, old_lock, new_lock,
        key.is_old, key.is_origin, moves);
    -- The text of a time or of bytes depends on the session's settings, but a row must have one lock for all writers.
    -- Each setting costs time in each call, so other tables get none.
    pins_text := EXISTS (
        SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        WHERE attrelid = target AND typcategory IN ('D', 'T', 'U') AND typname <> 'uuid'
            AND strpos(old_lock, format('OLD."%s"', replace(attname, '"', '""'))) > 0
    );

{functions}
{fenced_functions}
    IF
{is_up_to_date}    THEN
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

{relatives}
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
        -- Supabase's default privileges can open each new table to `anon`, the role of requests without a login.
        IF to_regrole('anon') IS NOT NULL THEN
            EXECUTE format('REVOKE ALL ON %s FROM anon', tombstones);
        END IF;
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
        IF to_regrole('anon') IS NOT NULL THEN
            EXECUTE format('REVOKE ALL ON %s FROM anon', former);
        END IF;
    END IF;

    IF routines IS NOT NULL THEN
        -- The installation of another table may be creating the same functions.
        PERFORM pg_advisory_xact_lock(hashtextextended('fencepost functions', 0));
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
{owners}    END IF;
    PERFORM set_config('search_path', usual_path, true); -- the caller's transaction may go on
END
