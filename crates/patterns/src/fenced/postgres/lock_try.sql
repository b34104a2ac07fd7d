-- Tries to take one advisory lock until the transaction ends. This is cheaper than `lock_wait.sql`, which the server
-- compiles for each request.
--
-- $1  the key
--
-- Returns 'taken', a refusal, or 'later' if the lock is busy.
SELECT CASE {refusal}
    WHEN pg_catalog.pg_try_advisory_xact_lock(CAST($1 AS bigint)) THEN 'taken' ELSE 'later'
END AS answer
