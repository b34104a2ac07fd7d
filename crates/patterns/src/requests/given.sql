-- The parameters of a reservation, as a table of one row. Other files include it as {given}.
--
-- $1  the key
-- $2  the SHA-256 hash of the payload, or null
-- $3  the seconds for which the key stays if the transaction commits without `keep.sql`, or null for good
(SELECT CAST($1 AS pg_catalog.text) AS key, CAST($2 AS pg_catalog.bytea) AS fingerprint, {kept_until} AS kept_until) AS given
