-- Sets `routines` to the statements that create the functions below, where the table's schema lacks them or has older
-- ones. Only their owner can replace them, and strict_warnings.sql reports those that stay unsafe.
--
-- A transaction calls one of them before it writes. Each one sets `fencepost.fence` to
--     TRANSACTION:FENCE, TRANSACTION:bypass, or TRANSACTION:FENCE:MODE and a line `LOCK<tab>FENCE` for each lease.
-- The setting names its transaction, so a value that somebody sets for a whole session does not count.
-- With several leases, the first FENCE is the word `several`, which tables of 0.1.2 reject.
--
-- The indentation is part of their sources, which must not change (see strict.rs).
BEGIN
    SELECT array_agg(format('CREATE OR REPLACE FUNCTION %s.fencepost_%s(%s) RETURNS void LANGUAGE plpgsql %s AS %L',
        existing.home, routine, parameters, concat('SET search_path = pg_catalog, pg_temp', ' SET ' || escapes), source))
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
        END $$)
    ) AS wanted (routine, parameters, types, source)
    -- Without this setting, the pattern in add_fence would lose its backslashes, and the function would forget earlier leases.
    CROSS JOIN LATERAL (SELECT CASE routine WHEN 'add_fence' THEN 'standard_conforming_strings=on' END) AS needed (escapes)
    LEFT JOIN pg_proc AS f ON f.oid = to_regprocedure(format('%s.fencepost_%s(%s)', existing.home, routine, types))
    WHERE f.oid IS NULL OR pg_has_role(proowner, 'USAGE') AND NOT starts_with(prosrc, '-- Revision ') AND (
        (prosrc, proconfig[1]) IS DISTINCT FROM (source, 'search_path=pg_catalog, pg_temp')
        OR current_setting('standard_conforming_strings') = 'off' AND proconfig[2] IS DISTINCT FROM escapes);
END;
