-- The functions that a transaction calls before it writes. Each one sets `fencepost.fence` to
--     TRANSACTION:FENCE, TRANSACTION:bypass, or TRANSACTION:FENCE:MODE and a line `LOCK<tab>FENCE` for each lease.
-- The setting names its transaction, so a value that somebody sets for a whole session does not count.
-- With several leases, the first FENCE is the word `several`, which tables of 0.1.2 reject.
IF to_regprocedure(format('%s.fencepost_set_fence(bigint)', home)) IS NULL
    OR to_regprocedure(format('%s.fencepost_bypass_fence()', home)) IS NULL THEN
    EXECUTE format($create$
        CREATE OR REPLACE FUNCTION %1$s.fencepost_set_fence(fence bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
            PERFORM set_config('fencepost.fence', txid_current() || ':' || fence, true);
        END $$;
        CREATE OR REPLACE FUNCTION %1$s.fencepost_bypass_fence() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
            PERFORM set_config('fencepost.fence', txid_current() || ':bypass', true);
        END $$
    $create$, home);
END IF;
IF to_regprocedure(format('%s.fencepost_advance(text, bigint)', home)) IS NULL
    OR to_regprocedure(format('%s.fencepost_add_fence(text, bigint)', home)) IS NULL THEN
    EXECUTE format($create$
        CREATE OR REPLACE FUNCTION %1$s.fencepost_advance(lock text, fence bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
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
