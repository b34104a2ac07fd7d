-- An expression: why this transaction cannot take a lock, or null.
--
-- 'outside'   No transaction is open. Only then does a simple query start at the same instant as its transaction.
-- 'standby'   The lock would exclude nobody on the primary.
-- 'snapshot'  The snapshot is older than the lock, so it would hide the writes of the last holder.
CASE
    WHEN pg_catalog.statement_timestamp() = pg_catalog.transaction_timestamp() THEN 'outside'
    WHEN pg_catalog.pg_is_in_recovery() THEN 'standby'
    WHEN pg_catalog.current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN 'snapshot'
END
