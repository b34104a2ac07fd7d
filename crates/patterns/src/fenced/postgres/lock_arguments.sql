-- Passes the arguments to `lock_wait.sql` in settings. A DO block takes no parameters, and its text must stay constant,
-- since pg_stat_statements replaces only the literals of a SELECT.
--
-- $1  the longest wait, as the text of an interval of at most 24 days, such as '250 ms'
-- $2  the keys in ascending order, as the text of an array, such as '{-7,3}'
--
-- It resets the answer together with the keys, so the answer always belongs to the keys beside it.
SELECT pg_catalog.set_config('fencepost.wait', $1, true) AS wait, pg_catalog.set_config('fencepost.keys', $2, true) AS keys,
    pg_catalog.set_config('fencepost.answer', CASE {refusal} ELSE 'later' END, true) AS answer
