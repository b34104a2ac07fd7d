-- The names that `list.sql` would find in all its further steps. It reads the table in its physical order, and runs only
-- on a direct connection.
--
-- $1 namespace, $2 prefix, $3 the name after which the page begins, $4 the most names
SELECT k.name FROM fencepost.locks AS k
WHERE CASE WHEN k.owner IS NOT NULL OR k.waiters > 0 OR k.readers > 0 -- first, since it is cheaper than the texts
           THEN k.namespace = $1 AND starts_with(k.name, $2) AND k.name > $3 END
ORDER BY k.name LIMIT $4
