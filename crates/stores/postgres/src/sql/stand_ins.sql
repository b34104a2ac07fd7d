-- Keeps `fencepost prune` of the releases 0.1.2 and 0.1.3 working. It calls only `prune_locks` and `prune_cells`, but
-- first counts the functions whose source is a part of its own script, and refuses to run if one is missing. So each of
-- its functions that has changed since gets a stand-in: an overload of `is_unused` that nobody calls, and whose source
-- is a comment from that script alone. Their `migrate` counts in the same way, and so leaves newer functions in place.
--
-- Only a database that those releases may have used gets stand-ins; `before_functions.sql` finds that out. Their locks
-- work without them.
--
-- A checksum covers the name and the source of a released function, without schemas and without the stamp. Later
-- releases do not count, so the lists never change.

DO $$
DECLARE
    usual    pg_catalog.text := pg_catalog.current_setting('search_path');
    ours     pg_catalog.oid;
    present  pg_catalog.text[];
    stand_in pg_catalog.regprocedure;
    released record;
BEGIN
    IF NOT pg_catalog.current_setting('fencepost_upgrade.needs_stand_ins')::pg_catalog.bool THEN
        RETURN;
    END IF;
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    ours := (SELECT relnamespace FROM pg_class WHERE oid = 'fencepost.locks'::regclass);
    FOR stand_in IN SELECT oid FROM pg_proc WHERE pronamespace = ours AND proname = 'is_unused' AND prosrc LIKE '--%' LOOP
        EXECUTE format('DROP FUNCTION %s', stand_in);
    END LOOP;
    present := ARRAY(
        SELECT left(encode(sha256(convert_to(
            proname::text || regexp_replace(prosrc, '[[:alnum:]_]+[.]|-- Functions of release[ -~]*', '', 'g'), 'UTF8'
        )), 'hex'), 8)
        FROM pg_proc WHERE pronamespace = ours
    );
    FOR released IN SELECT * FROM (VALUES
        ('0.1.2', 'integer', '-- Several locks in one step: all or none, alone.', '{
            661d1915, 3cb1f96b, dc7acf27, a92d8493, 2ba5a192, a5999802, 10b0665b, 0ecb56c2, 297d7cbd, 68aeb4f2,
            a5e8270f, c28e29a3, 5d500637, f3092594, 6716efd7, 3af18b1c, 88896715, f11e1459, 296fed9e, 3b759d40,
            949dffe6, 76f2a3ed, 7484fa28, 7e25871c, d6b36ee6, 7194cbdb, 6a35c7cf, 27ffac14, 6861decc, c6411f99,
            e12c58c9, 28412c4e, cc597cad, 5e420f65, 5bc604b1, 930b4131, ada5420f, a87e325b, db7e4593, b0c5b9d5,
            015e00b0, 353c54a6, 70c8730b, 594f9863, 6bdc0d6c, c988d123, db4f5310, d6278dcc, 456ed580, ff838f49,
            fd7b2c54, 7fe72e59, 12a665a7, 18833153, 1c7b02e7, fb96e7c1, 6f68d58e, 150562c8, b95786ab
        }'::text[]),
        ('0.1.3', 'boolean', '-- Functions of release 0.1.3', '{
            36d92e50, 3cb1f96b, dc7acf27, a92d8493, 2ba5a192, a5999802, 10b0665b, 0ecb56c2, 297d7cbd, 68aeb4f2,
            a5e8270f, c28e29a3, 5d500637, f3092594, 6716efd7, 3af18b1c, 88896715, f11e1459, 296fed9e, 3b759d40,
            949dffe6, 76f2a3ed, dd9d72e8, 7e25871c, d6b36ee6, bb641d27, 6a35c7cf, 27ffac14, 0184559e, c6411f99,
            e12c58c9, c8f5a263, f58a1261, ffccfeb4, 475c2f59, 89801d62, baf4bd2d, bb39bc1d, ada5420f, a87e325b,
            db7e4593, b0c5b9d5, a37ead03, ce1b25e8, a3044f62, 594f9863, 6bdc0d6c, a268b173, 31fdd285, 7bb88f92,
            32fbb64c, ef0899b0, fd7b2c54, 47861537, 12a665a7, 18833153, 1c7b02e7, fb96e7c1, 6208e82b, 150562c8,
            b95786ab
        }'::text[])
    ) AS r (number, parameter, source, checksums) LOOP
        -- Overloads differ in the number of their parameters.
        FOR parameters IN 1 .. (SELECT count(*) FROM unnest(released.checksums) AS checksum WHERE checksum <> ALL (present)) LOOP
            EXECUTE format(
                'CREATE FUNCTION fencepost.is_unused(%s) RETURNS void LANGUAGE sql AS %L',
                array_to_string(array_fill(released.parameter, ARRAY[parameters]), ', '), released.source
            );
        END LOOP;
    END LOOP;
    PERFORM set_config('search_path', usual, true);
END $$;
