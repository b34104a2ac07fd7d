-- Returns the outcome of `lock_wait.sql`: 'taken', a refusal, or the key that has stayed busy.
--
-- $1  the same keys as in `lock_arguments.sql`
--
-- If the three statements come in separate requests, there are two more answers:
-- 'outside'  The settings are gone, so no transaction is open.
-- 'later'    Another call in this transaction has come in between. Clients prevent that, because this call may then have
--            its locks without knowing it.
SELECT CASE
    WHEN pg_catalog.current_setting('fencepost.keys', true) OPERATOR(pg_catalog.=) $1
        THEN pg_catalog.current_setting('fencepost.answer')
    WHEN pg_catalog.current_setting('fencepost.keys', true) OPERATOR(pg_catalog.<>) '' THEN 'later'
    ELSE 'outside'
END AS answer
