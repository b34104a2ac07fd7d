-- Deletes up to 3,200 keys that had expired when this transaction began, for at most 50 ms.
--
-- The deleted rows stay locked until the caller's transaction ends, and whoever reuses one of those keys has to wait. Two
-- batches could thus wait for each other, so only one transaction at a time deletes. The limit is a hundred times what its
-- own calls add between two runs, so that it keeps up with as many batches as a server has connections by default.
--
-- It waits for no row, and catches the errors of its block, including that of statement_timeout. A timeout can also strike
-- just outside the block, so send it inside a savepoint.
DO $$
DECLARE
    deadline pg_catalog.timestamptz := pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) interval '50 ms';
    fencepost_expired CURSOR FOR
        SELECT FROM {table} WHERE kept_until OPERATOR(pg_catalog.<) pg_catalog.transaction_timestamp()
        ORDER BY kept_until LIMIT 3200 FOR UPDATE SKIP LOCKED;
BEGIN
    IF pg_catalog.pg_try_advisory_xact_lock(
        pg_catalog.hashtextextended('pruning', pg_catalog.int8um(CAST(CAST('{table}' AS pg_catalog.regclass) AS bigint))))
    THEN
        FOR expired IN fencepost_expired LOOP
            DELETE FROM {table} WHERE CURRENT OF fencepost_expired;
            EXIT WHEN pg_catalog.clock_timestamp() OPERATOR(pg_catalog.>) deadline;
        END LOOP;
        IF NOT FOUND THEN
            RAISE no_data_found; -- which gives the lock back
        END IF;
    END IF;
EXCEPTION
    WHEN no_data_found OR serialization_failure THEN
        NULL; -- the latter if another transaction has deleted one of these keys since our snapshot
    WHEN OTHERS OR query_canceled THEN
        RAISE WARNING USING MESSAGE = pg_catalog.concat('expired keys stay in {table} for now (', SQLERRM, ')');
END $$
