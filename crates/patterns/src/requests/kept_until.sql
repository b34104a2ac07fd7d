-- The time at which a key expires, $3 seconds from now, or never if that is null. Other files include it as {kept_until}.
--
-- Rejected: `make_interval`, whose default arguments take the server three times as long to parse.
coalesce(pg_catalog.timestamptz_pl_interval(pg_catalog.clock_timestamp(),
    pg_catalog.interval_mul('1 s', CAST($3 AS double precision))), 'infinity')
