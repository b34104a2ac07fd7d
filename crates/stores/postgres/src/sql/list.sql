-- One step of a listing: it reads the next rows in the order of their names. It is no function, so that it needs no
-- migration. It qualifies its operators (see `pinned.sql`).
--
-- $1 namespace, $2 prefix, $3 the name after which the step begins, $4 how many rows it reads
--
-- Returns the last name that it has read, or null if no more rows follow; and the names whose rows show a holder or a
-- waiter, dead or alive. Both can lie beyond the prefix.
SELECT CASE WHEN pg_catalog.count(*) OPERATOR(pg_catalog.=) $4 THEN pg_catalog.max(step.name) END AS last,
       pg_catalog.array_agg(step.name ORDER BY step.name) FILTER (WHERE step.is_in_use) AS names
FROM (
    SELECT k.name,
           k.owner IS NOT NULL OR k.waiters OPERATOR(pg_catalog.>) 0 OR k.readers OPERATOR(pg_catalog.>) 0 AS is_in_use
    FROM fencepost.locks AS k
    WHERE k.namespace OPERATOR(pg_catalog.=) $1 AND k.name OPERATOR(pg_catalog.>=) $2 AND k.name OPERATOR(pg_catalog.>) $3
    ORDER BY k.name LIMIT $4
) AS step
