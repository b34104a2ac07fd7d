-- Stores the result of a key that `begin.sql` has reserved.
--
-- $1  the key
-- $2  the result, or null to record only that the work is done
-- $3  the seconds to keep it, from now
--
-- It returns no row if the reservation is gone, because the work has ended the transaction or rolled it back.
--
-- should_clean  whether to send `clean.sql` now. It is true for one call in eight, so that most calls save the request.
WITH given (key, result, seconds) AS (
    VALUES (CAST($1 AS pg_catalog.text), CAST($2 AS pg_catalog.bytea), CAST($3 AS double precision))
)
UPDATE {table} AS stored
SET result = coalesce(given.result, 'fencepost has no result'),
    kept_until = pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) pg_catalog.make_interval(secs => given.seconds)
FROM given
WHERE stored.key OPERATOR(pg_catalog.=) given.key AND stored.result OPERATOR(pg_catalog.=) {reservation}
RETURNING pg_catalog.random() OPERATOR(pg_catalog.<) 0.125 AS should_clean
