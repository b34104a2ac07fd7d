-- Gives the named rows their fences. Run it in a transaction of its own, at READ COMMITTED, and commit at once.
--
-- {schema}  the quoted schema of the first row's table and a dot, or nothing if the caller has named no schema
-- $1        the call as JSON, which "The functions" in docs/reference/fenced-transactions.md describes
--
-- It returns the text for `check_rows.sql`. If the function does not exist, the table needs `fence-table --strict`.
SELECT {schema}fencepost_advance_rows(CAST($1 AS pg_catalog.text)) AS advanced
