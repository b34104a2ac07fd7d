-- Reserves a key that the table doesn't have, for this transaction. If it returns a row, do the work and send `keep.sql`.
-- Otherwise send `look_up.sql`. Its parameters are those of `given.sql`.
--
-- The primary key alone would exclude a second transaction, but would make it wait without a limit, so the advisory lock
-- comes first. A repeated key thus takes that lock too, although it doesn't need it. Since a long batch of repeats would
-- fill the server's lock table, this statement does nothing once `look_up.sql` has found a key in this transaction.
INSERT INTO {table} (key, fingerprint, result, kept_until)
SELECT key, fingerprint, {reservation}, kept_until FROM {given}
WHERE CASE WHEN pg_catalog.current_setting('fencepost.has_repeats', true) OPERATOR(pg_catalog.=) 'on' THEN false
    ELSE pg_catalog.pg_try_advisory_xact_lock({lock}) END
ON CONFLICT (key) DO NOTHING
RETURNING true AS is_ours
