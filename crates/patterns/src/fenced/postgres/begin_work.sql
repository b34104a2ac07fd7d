-- Shows the leases to the triggers until the transaction ends, guards its commit, and returns the transaction's id.
--
-- {schema}  as in `advance_rows.sql`
-- $1        the call, or what the advance has returned
SELECT {schema}fencepost_begin_work(CAST($1 AS pg_catalog.text)) AS transaction
