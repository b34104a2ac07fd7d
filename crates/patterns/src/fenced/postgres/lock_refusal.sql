-- Branches of a CASE, which say why this transaction cannot take a lock. Other files include them as {refusal}.
--
-- 'standby'   The lock would exclude nobody on the primary.
-- 'snapshot'  The snapshot is older than the lock, so it would hide the writes of the last holder.
WHEN pg_catalog.pg_is_in_recovery() THEN 'standby'
WHEN pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) ANY ('{repeatable read,serializable}')
    THEN 'snapshot'
