-- Shows the leases to the triggers until the transaction ends, guards its commit, and returns the transaction's id.
--
-- {schema}  as in `advance_rows.sql`
-- $1        the call, or what the advance has returned
--
-- A client that has lost its lease closes the connection to free its rows, but a server that is running a statement
-- doesn't notice that. So this makes it look, unless the user has chosen an interval. The odd length lets
-- `check_rows.sql` tell ours from the user's. The setting exists from PostgreSQL 14 on, which refuses it on other systems
-- than Linux:
-- https://www.postgresql.org/docs/14/runtime-config-connection.html#GUC-CLIENT-CONNECTION-CHECK-INTERVAL
SELECT {schema}fencepost_begin_work(CAST($1 AS pg_catalog.text)) AS transaction
WHERE CASE
    WHEN pg_catalog.current_setting('client_connection_check_interval', true) OPERATOR(pg_catalog.=) '0'
        AND pg_catalog.strpos(pg_catalog.version(), 'linux') OPERATOR(pg_catalog.>) 0
    THEN pg_catalog.set_config('client_connection_check_interval', '499', true) IS NOT NULL ELSE true
END
