-- Creates the shared functions in `routines`, and the table's trigger function.
IF routines IS NOT NULL THEN
    -- The installation of another table may be creating the same functions.
    PERFORM pg_advisory_xact_lock(hashtextextended('fencepost functions', 0));
    EXECUTE array_to_string(routines, ';');
END IF;

-- The trigger function runs as its owner, so writers need no permissions on the tombstones.
EXECUTE format(
    'CREATE OR REPLACE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql '
    'SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', tombstones, checks.source);
-- A plan that was made for an empty table would scan all tombstones for each row.
-- The cost of a scan that cannot be avoided would then start the JIT compiler.
EXECUTE format('ALTER FUNCTION %s() SET enable_seqscan = off SET jit = off', tombstones);
IF checks.pins_text THEN
    EXECUTE format('ALTER FUNCTION %s() SET TimeZone = ''UTC'' SET DateStyle = ISO SET IntervalStyle = postgres '
        'SET bytea_output = hex', tombstones);
END IF;
-- Only the table's owner may attach the function to a table. The owner needs that for each new partition.
EXECUTE format('REVOKE ALL ON FUNCTION %1$s() FROM PUBLIC; GRANT EXECUTE ON FUNCTION %1$s() TO %2$s',
    tombstones, (SELECT relowner::regrole FROM pg_class WHERE oid = target));
