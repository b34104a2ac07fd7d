-- Locks the named rows, fails if a newer holder has reached one, and otherwise lets the transaction commit.
--
-- {schema}  as in `advance_rows.sql`
-- $1        what the advance has returned
--
-- It returns null if the rows prove the leases. Otherwise it returns a JSON object with a reason for each lock that the
-- store has to confirm before the commit.
SELECT {schema}fencepost_check_rows(CAST($1 AS pg_catalog.text)) AS doubts
