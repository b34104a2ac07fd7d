-- The advisory lock that a transaction holds while it has reserved `key`. Other files include it as {lock}.
--
-- The hash includes the table's oid, which is the same however a client spells the name. Hosts of all releases must agree
-- on it.
pg_catalog.hashtextextended(key, CAST(CAST('{table}' AS pg_catalog.regclass) AS bigint))
