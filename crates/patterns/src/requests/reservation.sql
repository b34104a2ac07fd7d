-- The result of a key whose work is running in this very transaction. Other files include it as {reservation}.
--
-- Other transactions see it only if the work has committed by itself. They then know that it must not be repeated.
pg_catalog.byteacat(CAST('fencepost has no result' AS pg_catalog.bytea), pg_catalog.byteacat(
    pg_catalog.int4send(pg_catalog.pg_backend_pid()), pg_catalog.timestamptz_send(pg_catalog.transaction_timestamp())))
