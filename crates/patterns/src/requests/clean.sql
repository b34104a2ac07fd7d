-- Deletes up to 1,000 keys that had expired when this transaction began, for at most 50 ms. That is thirty times what the
-- calls add between two runs, so the table also shrinks after a peak, and while dozens of long batches are at work.
--
-- The deleted rows stay locked until the caller's transaction ends, and whoever reuses one of those keys has to wait. Two
-- batches could thus wait for each other, so only one transaction at a time deletes.
--
-- It waits for no row, and catches every error, including that of statement_timeout, so that it cannot fail the caller's
-- transaction.
DO $$
DECLARE
    deadline timestamptz := pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) interval '50 ms';
    fencepost_expired CURSOR FOR
        SELECT FROM {table} WHERE kept_until OPERATOR(pg_catalog.<) pg_catalog.transaction_timestamp()
        ORDER BY kept_until LIMIT 1000 FOR UPDATE SKIP LOCKED;
BEGIN
    IF pg_catalog.pg_try_advisory_xact_lock(
        pg_catalog.hashtextextended('pruning', pg_catalog.int8um(CAST(CAST('{table}' AS pg_catalog.regclass) AS bigint))))
    THEN
        FOR expired IN fencepost_expired LOOP
            DELETE FROM {table} WHERE CURRENT OF fencepost_expired;
            EXIT WHEN pg_catalog.clock_timestamp() OPERATOR(pg_catalog.>) deadline;
        END LOOP;
    END IF;
EXCEPTION
    WHEN serialization_failure THEN
        NULL; -- another transaction has deleted one of these keys since our snapshot
    WHEN OTHERS OR query_canceled THEN
        RAISE WARNING USING MESSAGE = pg_catalog.concat('expired keys stay in {table} for now (', SQLERRM, ')');
END $$
