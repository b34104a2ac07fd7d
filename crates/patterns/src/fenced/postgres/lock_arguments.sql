-- Passes the arguments to `lock_wait.sql` in settings. A DO block takes no parameters, and its text must stay constant,
-- since pg_stat_statements replaces only the literals of a SELECT. After a refusal, the block gets no keys.
--
-- $1  the longest wait, as the text of an interval of at most 24 days, such as '250 ms'
-- $2  the keys in ascending order, as the text of an array, such as '{-7,3}'
SELECT pg_catalog.set_config('fencepost.wait', $1, true) AS wait, pg_catalog.set_config('fencepost.keys', CASE
    WHEN pg_catalog.set_config('fencepost.answer', CASE {refusal} ELSE 'taken' END, true) OPERATOR(pg_catalog.=) 'taken'
    THEN $2 ELSE ''
END, true) AS keys
