-- Looks a key up, and reserves it for this transaction if it is new or has expired.
--
-- $1  the key
-- $2  the SHA-256 hash of the payload, or null to compare nothing
-- $3  the seconds for which the key stays if the transaction commits without `keep.sql`
--
-- answer    'ours'           Do the work, and send `keep.sql`.
--           'repeated'       The work is done.
--           'other_payload'  The key was used with another payload, or with none.
--           'not_kept'       The work is done, but has no result.
--           'nested'         This transaction has reserved the key, and the work has not returned yet.
--           'busy'           Another transaction is doing the work.
-- result    with 'repeated', the stored bytes
-- wait_for  with 'busy', the key of the advisory lock to wait for before the next attempt. It is null above READ
--           COMMITTED, where the snapshot would hide the other's result.
--
-- The primary key alone would exclude a second transaction, but would make it wait without a limit, so the advisory lock
-- comes first. Its hash includes the table's oid, which is the same however a client spells the name. If the last holder
-- has committed since the snapshot, the insert finds its row. That gives 'busy', or above READ COMMITTED the error 40001.
WITH given AS (
    SELECT key, fingerprint, seconds, pg_catalog.clock_timestamp() AS now, {reservation} AS reservation,
        pg_catalog.hashtextextended(key, CAST(CAST('{table}' AS pg_catalog.regclass) AS bigint)) AS lock
    FROM (VALUES (CAST($1 AS pg_catalog.text), CAST($2 AS pg_catalog.bytea), CAST($3 AS double precision)))
        AS arguments (key, fingerprint, seconds)
), kept AS (
    SELECT stored.result, CASE
        WHEN stored.result OPERATOR(pg_catalog.=) given.reservation THEN 'nested'
        WHEN given.fingerprint IS NOT NULL AND (stored.fingerprint OPERATOR(pg_catalog.=) given.fingerprint) IS NOT TRUE
            THEN 'other_payload'
        WHEN pg_catalog.substr(stored.result, 1, 23) OPERATOR(pg_catalog.=) 'fencepost has no result' THEN 'not_kept'
        ELSE 'repeated'
    END AS answer
    FROM {table} AS stored, given
    WHERE stored.key OPERATOR(pg_catalog.=) given.key
        AND (stored.kept_until OPERATOR(pg_catalog.>) given.now OR stored.result OPERATOR(pg_catalog.=) given.reservation)
), reserved AS (
    INSERT INTO {table} AS stored (key, fingerprint, result, kept_until)
    SELECT key, fingerprint, reservation, now OPERATOR(pg_catalog.+) pg_catalog.make_interval(secs => seconds) FROM given
    WHERE CASE WHEN EXISTS (SELECT FROM kept) THEN false ELSE pg_catalog.pg_try_advisory_xact_lock(lock) END
    ON CONFLICT (key) DO UPDATE
        SET fingerprint = excluded.fingerprint, result = excluded.result, kept_until = excluded.kept_until
        WHERE stored.kept_until OPERATOR(pg_catalog.<=) (SELECT now FROM given)
    RETURNING 'ours' AS answer
)
SELECT coalesce((SELECT answer FROM kept), (SELECT answer FROM reserved), 'busy') AS answer,
    (SELECT result FROM kept WHERE answer OPERATOR(pg_catalog.=) 'repeated') AS result,
    CASE WHEN pg_catalog.starts_with(pg_catalog.current_setting('transaction_isolation'), 'read')
        THEN CAST(lock AS pg_catalog.text) END AS wait_for
FROM given
