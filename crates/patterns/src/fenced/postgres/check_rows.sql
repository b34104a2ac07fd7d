-- Locks the named rows, fails if a newer holder has reached one, and otherwise lets the transaction commit.
--
-- {schema}  as in `advance_rows.sql`
-- $1        what the advance has returned
--
-- It returns null if the rows prove the leases. Otherwise it returns a JSON object with a reason for each lock that the
-- store has to confirm before the commit.
--
-- It then turns off the interval of `begin_work.sql`, which it knows by its odd length, so that a broken connection
-- doesn't undo a commit that the server has received.
SELECT doubts FROM {schema}fencepost_check_rows(CAST($1 AS pg_catalog.text)) AS doubts
WHERE CASE
    WHEN pg_catalog.current_setting('client_connection_check_interval', true) OPERATOR(pg_catalog.=) '499ms'
    THEN pg_catalog.set_config('client_connection_check_interval', '0', true) IS NOT NULL ELSE true
END
