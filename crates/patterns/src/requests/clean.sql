-- Deletes up to 64 keys that had expired when this transaction began. That is eight times what the calls add between two
-- runs, so the table also shrinks after a peak.
--
-- It runs after the work, so it neither waits for another transaction nor fails this one.
DO $$
BEGIN
    DELETE FROM {table} WHERE key OPERATOR(pg_catalog.=) ANY (ARRAY(
        SELECT key FROM {table} WHERE kept_until OPERATOR(pg_catalog.<) pg_catalog.transaction_timestamp()
        ORDER BY kept_until LIMIT 64 FOR UPDATE SKIP LOCKED));
EXCEPTION
    WHEN serialization_failure THEN
        NULL; -- another transaction has deleted one of these keys since our snapshot
    WHEN insufficient_privilege THEN
        RAISE WARNING 'expired keys stay in {table}, because this role has no DELETE permission on it';
END $$
