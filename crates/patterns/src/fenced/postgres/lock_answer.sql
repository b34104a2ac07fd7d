-- Returns the outcome of `lock_wait.sql`: 'taken', a refusal, or the key that has stayed busy.
--
-- It is empty or null if no transaction is open and the three statements came in separate requests.
SELECT pg_catalog.current_setting('fencepost.answer', true) AS answer
