-- Returns what the table knows of a key. Without a row, the key has expired, is missing, or is reserved by a transaction
-- that has not committed, so send `replace.sql`.
--
-- $1  the key
-- $2  the SHA-256 hash of the payload, or null to compare nothing
--
-- answer  'repeated'       The work is done.
--         'other_payload'  The key was used with another payload, or with none.
--         'not_kept'       The work is done, but has no result.
--         'nested'         This transaction has reserved the key, and the work has not returned yet.
-- result  the stored bytes, which count only with 'repeated'
--
-- The third column is a note for `reserve.sql`.
--
-- Two details make the server use the primary key. A key that a client has written as `convert_from(...)` has the collation
-- "C", which the index lacks, so we give it the one that a parameter has. And for a table that is still empty, the server
-- would choose a scan, which a prepared statement keeps while the table grows. So we ask for the first row in the order
-- of the key, and join a row that the planner takes for a thousand, which makes the scan's sort look expensive.
SELECT CASE
        WHEN stored.result OPERATOR(pg_catalog.=) {reservation} THEN 'nested'
        WHEN given.fingerprint IS NOT NULL AND (stored.fingerprint OPERATOR(pg_catalog.=) given.fingerprint) IS NOT TRUE
            THEN 'other_payload'
        WHEN pg_catalog.substr(stored.result, 1, 23) OPERATOR(pg_catalog.=) 'fencepost has no result' THEN 'not_kept'
        ELSE 'repeated'
    END AS answer,
    stored.result,
    pg_catalog.set_config('fencepost.has_repeats', 'on', true) AS has_repeats
FROM (
    SELECT CAST($1 AS pg_catalog.text) COLLATE pg_catalog."default" AS key, CAST($2 AS pg_catalog.bytea) AS fingerprint
) AS given, {table} AS stored, pg_catalog.generate_series(1, (SELECT 1))
WHERE stored.key OPERATOR(pg_catalog.>=) given.key AND stored.key OPERATOR(pg_catalog.<=) given.key
    AND (stored.kept_until OPERATOR(pg_catalog.>) pg_catalog.clock_timestamp() OR stored.result OPERATOR(pg_catalog.=) {reservation})
ORDER BY stored.key LIMIT 1
