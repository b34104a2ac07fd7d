-- What keeps the oldest row versions of this database from vacuum. Needs no permissions, and changes nothing.
--
-- Returns at most one row: who it is, its age in transactions, and its age in seconds if this role may see that.
-- Behind a pooler the role's `search_path` counts: names and operators are written in full.
SELECT o.who, o.transactions, pg_catalog.date_part('epoch', pg_catalog.now() OPERATOR(pg_catalog.-) o.since) AS seconds FROM (
    SELECT pg_catalog.concat('process ', a.pid, ' (', COALESCE(pg_catalog.substring(a.application_name, '.+'), a.usename::pg_catalog.text), ')'),
           greatest(pg_catalog.age(a.backend_xmin), pg_catalog.age(a.backend_xid)), a.xact_start
    FROM pg_catalog.pg_stat_activity AS a
    -- A standby's feedback has no database, and autovacuum has no role.
    WHERE COALESCE(a.datname OPERATOR(pg_catalog.=) pg_catalog.current_database(), true) AND a.usename IS NOT NULL
      AND a.pid OPERATOR(pg_catalog.<>) pg_catalog.pg_backend_pid()
    UNION ALL
    SELECT pg_catalog.concat('the replication slot ', s.slot_name), pg_catalog.age(s.xmin), NULL
    FROM pg_catalog.pg_replication_slots AS s
    UNION ALL
    SELECT pg_catalog.concat('the prepared transaction ', p.transaction), pg_catalog.age(p.transaction), p.prepared
    FROM pg_catalog.pg_prepared_xacts AS p WHERE p.database OPERATOR(pg_catalog.=) pg_catalog.current_database()
) AS o (who, transactions, since)
WHERE o.transactions IS NOT NULL ORDER BY o.transactions DESC LIMIT 1
