-- The statement with which 0.3.0 looks a key up and reserves it. Do not edit.
WITH given AS ( SELECT key, fingerprint, seconds, pg_catalog.clock_timestamp() AS now,
pg_catalog.byteacat(CAST('fencepost has no result' AS pg_catalog.bytea), pg_catalog.byteacat(
pg_catalog.int4send(pg_catalog.pg_backend_pid()), pg_catalog.timestamptz_send(pg_catalog.transaction_timestamp()))) AS
reservation, pg_catalog.hashtextextended(key, CAST(CAST('fencepost_requests' AS pg_catalog.regclass) AS bigint)) AS lock
FROM (VALUES (CAST($1 AS pg_catalog.text), CAST($2 AS pg_catalog.bytea), CAST($3 AS double precision))) AS arguments
(key, fingerprint, seconds) ), kept AS ( SELECT stored.result, CASE WHEN stored.result OPERATOR(pg_catalog.=)
given.reservation THEN 'nested' WHEN given.fingerprint IS NOT NULL AND (stored.fingerprint OPERATOR(pg_catalog.=)
given.fingerprint) IS NOT TRUE THEN 'other_payload' WHEN pg_catalog.substr(stored.result, 1, 23) OPERATOR(pg_catalog.=)
'fencepost has no result' THEN 'not_kept' ELSE 'repeated' END AS answer FROM fencepost_requests AS stored, given WHERE
stored.key OPERATOR(pg_catalog.=) given.key AND (stored.kept_until OPERATOR(pg_catalog.>) given.now OR stored.result
OPERATOR(pg_catalog.=) given.reservation) ), reserved AS ( INSERT INTO fencepost_requests AS stored (key, fingerprint,
result, kept_until) SELECT key, fingerprint, reservation, now OPERATOR(pg_catalog.+) pg_catalog.make_interval(secs =>
seconds) FROM given WHERE CASE WHEN EXISTS (SELECT FROM kept) THEN false ELSE pg_catalog.pg_try_advisory_xact_lock(lock)
END ON CONFLICT (key) DO UPDATE SET fingerprint = excluded.fingerprint, result = excluded.result, kept_until =
excluded.kept_until WHERE stored.kept_until OPERATOR(pg_catalog.<=) (SELECT now FROM given) RETURNING 'ours' AS answer )
SELECT coalesce((SELECT answer FROM kept), (SELECT answer FROM reserved), 'busy') AS answer, (SELECT result FROM kept
WHERE answer OPERATOR(pg_catalog.=) 'repeated') AS result, CASE WHEN
pg_catalog.starts_with(pg_catalog.current_setting('transaction_isolation'), 'read') THEN CAST(lock AS pg_catalog.text)
END AS wait_for FROM given
