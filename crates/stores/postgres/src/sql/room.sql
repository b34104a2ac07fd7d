-- The limit on connections that is closest to being reached. Needs no permissions, and changes nothing.
--
-- Returns its name, the connections that count towards it, how many it allows, and how many of them are Fencepost's.
-- Behind a pooler the role's `search_path` counts: names and operators are written in full.
WITH limits (name, allowed, role, database) AS (
    SELECT '`max_connections`', pg_catalog.current_setting('max_connections')::integer
        OPERATOR(pg_catalog.-) pg_catalog.current_setting('superuser_reserved_connections')::integer
        OPERATOR(pg_catalog.-) COALESCE(pg_catalog.current_setting('reserved_connections', true)::integer, 0),
        NULL::pg_catalog.name, NULL::pg_catalog.name
    UNION ALL
    SELECT 'the limit of the role', r.rolconnlimit, r.rolname, NULL FROM pg_catalog.pg_roles AS r
    WHERE r.rolname OPERATOR(pg_catalog.=) SESSION_USER AND r.rolconnlimit OPERATOR(pg_catalog.>) 0 AND NOT r.rolsuper
    UNION ALL
    SELECT 'the limit of the database', d.datconnlimit, NULL, d.datname FROM pg_catalog.pg_database AS d
    WHERE d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database() AND d.datconnlimit OPERATOR(pg_catalog.>) 0
)
SELECT l.name::pg_catalog.text, c.used, l.allowed::bigint, c.ours FROM limits AS l, LATERAL (
    SELECT pg_catalog.count(*) AS used,
           pg_catalog.count(*) FILTER (WHERE pg_catalog.starts_with(a.application_name, 'fencepost ')) AS ours
    FROM pg_catalog.pg_stat_activity AS a
    -- The server's own processes lack a role or a database.
    WHERE a.usename OPERATOR(pg_catalog.=) COALESCE(l.role, a.usename)
      AND a.datname OPERATOR(pg_catalog.=) COALESCE(l.database, a.datname)
) AS c
ORDER BY c.used::double precision OPERATOR(pg_catalog./) l.allowed::double precision DESC LIMIT 1
