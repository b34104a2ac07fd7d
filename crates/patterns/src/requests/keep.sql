-- Stores the result of a key that this transaction has reserved.
--
-- $1  the key
-- $2  the result, or null to record only that the work is done
-- $3  the seconds to keep it from now, or null for good
--
-- should_clean  whether to send `clean.sql` now. It is true for one call in 32, so that most calls save the request.
--
-- If there is no row, or `should_clean` is null, the result is not stored, because the work has ended the transaction or
-- rolled the reservation back.
--
-- This is an update in the form of an upsert, which always uses the primary key, and which takes no predicate lock that
-- would fail other keys at SERIALIZABLE. If the reservation is gone, it inserts a row that has always been expired.
INSERT INTO {table} AS stored (key, result, kept_until)
VALUES (CAST($1 AS pg_catalog.text), 'fencepost has no result', '-infinity')
ON CONFLICT (key) DO UPDATE
    SET result = coalesce(CAST($2 AS pg_catalog.bytea), excluded.result), kept_until = {kept_until}
    WHERE stored.result OPERATOR(pg_catalog.=) {reservation}
RETURNING CASE WHEN kept_until OPERATOR(pg_catalog.>) '-infinity'
    THEN pg_catalog.random() OPERATOR(pg_catalog.<) CAST('0.03125' AS double precision) END AS should_clean
