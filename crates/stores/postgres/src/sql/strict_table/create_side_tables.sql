-- Creates the side tables, or adds to those of an earlier release.
--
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
