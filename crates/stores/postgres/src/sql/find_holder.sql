-- One holder of a lock, with the columns of `inspect`, which would read the whole queue. It is no function, so that it
-- needs no migration. It qualifies its operators (see `pinned.sql`).
--
-- $1 namespace, $2 name, $3 owner token
--
-- Returns one row, whose name is null unless the owner holds the lock. `look` refuses a standby, and knows whether a
-- session lives. For a lease it gets a name that no lock has, since it would read all claims of a lock with readers.
SELECT CASE WHEN NOT h.in_session OR state.became OPERATOR(pg_catalog.=) 'held' THEN h.name END,
       false, h.owner, h.claimant, h.fence, (extract(epoch FROM h.since) OPERATOR(pg_catalog.*) 1000)::bigint,
       CASE WHEN NOT h.in_session THEN (extract(epoch FROM
           least(h.expires_at, clock.now OPERATOR(pg_catalog.+) (h.ttl OPERATOR(pg_catalog.*) interval '1 millisecond'))
           OPERATOR(pg_catalog.-) clock.now
       ) OPERATOR(pg_catalog.*) 1000)::bigint END,
       h.shared, h.permits, h.of, h.slots
FROM pg_catalog.clock_timestamp() AS clock (now)
LEFT JOIN (
    SELECT l.name, l.owner, l.claimant, l.fence, l.since, l.ttl, l.expires_at, l.session IS NOT NULL AS in_session,
           false AS shared, NULL::integer AS permits, NULL::integer AS of, NULL::integer[] AS slots
    FROM fencepost.locks AS l
    WHERE l.namespace OPERATOR(pg_catalog.=) $1 AND l.name OPERATOR(pg_catalog.=) $2
      AND l.owner OPERATOR(pg_catalog.=) $3
    UNION ALL
    SELECT c.name, c.owner, c.claimant, c.fence, c.since, c.ttl, c.expires_at, c.in_session,
           c.shared, c.permits, l.permits, c.slots
    FROM fencepost.claims AS c, fencepost.locks AS l
    WHERE c.namespace OPERATOR(pg_catalog.=) $1 AND c.name OPERATOR(pg_catalog.=) $2
      AND c.owner OPERATOR(pg_catalog.=) $3 AND c.holds
      AND l.namespace OPERATOR(pg_catalog.=) $1 AND l.name OPERATOR(pg_catalog.=) $2
) AS h ON h.expires_at OPERATOR(pg_catalog.>) clock.now,
fencepost.look($1, ARRAY[CASE WHEN h.in_session THEN $2 ELSE '' END], ARRAY[$3]) AS state
