-- Tries to take one advisory lock until the transaction ends. This is cheaper than `lock_wait.sql`, which the server
-- compiles for each request. It cannot tell whether a transaction is open, so the caller has to know that.
--
-- $1  the key, or null to take nothing
--
-- answer       'taken', a refusal, or 'later' if it has no lock
-- transaction  a text that is the same for all calls in this transaction, so that a client can let them take turns
SELECT CASE {refusal}
    WHEN pg_catalog.pg_try_advisory_xact_lock(CAST($1 AS bigint)) THEN 'taken' ELSE 'later'
END AS answer, pg_catalog.concat(
    pg_catalog.pg_backend_pid(), ' ', pg_catalog.date_part('epoch', pg_catalog.transaction_timestamp())
) AS transaction
