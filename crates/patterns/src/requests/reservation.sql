-- The result of a key whose work is running in this very transaction. Other files include it as {reservation}.
--
-- Other transactions see it only if the work has committed by itself. They then know that it must not be repeated.
pg_catalog.byteacat('fencepost has no result', pg_catalog.timestamptz_send(pg_catalog.transaction_timestamp()))
