-- Reserves a key that `look_up.sql` has not found, in place of an expired row if there is one. Its parameters are those of
-- `given.sql`, and it always returns one row.
--
-- is_ours   whether to do the work and send `keep.sql`. Otherwise, another transaction is doing the work.
-- wait_for  the key of the advisory lock to wait for, before you send `look_up.sql` again. It is null above READ COMMITTED,
--           where the snapshot would hide the other's result.
--
-- If the other transaction has committed since the look-up, the insert finds its row and leaves it alone. Above READ
-- COMMITTED, that gives the error 40001.
WITH wanted AS (
    SELECT *, {lock} AS lock FROM {given}
), reserved AS (
    INSERT INTO {table} AS stored (key, fingerprint, result, kept_until)
    SELECT key, fingerprint, {reservation}, kept_until FROM wanted WHERE pg_catalog.pg_try_advisory_xact_lock(lock)
    ON CONFLICT (key) DO UPDATE
        SET fingerprint = excluded.fingerprint, result = excluded.result, kept_until = excluded.kept_until
        WHERE stored.kept_until OPERATOR(pg_catalog.<=) pg_catalog.clock_timestamp()
    RETURNING true
)
SELECT EXISTS (SELECT FROM reserved) AS is_ours,
    CASE WHEN pg_catalog.starts_with(pg_catalog.current_setting('transaction_isolation'), 'read')
        THEN CAST(lock AS pg_catalog.text) END AS wait_for
FROM wanted
