-- Makes a commit fail and roll back, until `allow_commit.sql`. So the work cannot commit rows that nobody has checked.
--
-- The query of a cursor WITH HOLD runs during the commit, and this one fails with 42704, quoting the missing setting.
-- https://www.postgresql.org/docs/current/sql-declare.html
DECLARE fencepost_no_commit CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('leave the commit to `fenced`')
