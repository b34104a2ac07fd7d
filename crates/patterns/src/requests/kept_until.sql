-- The time at which a key expires, $3 seconds from now, or never if that is null. Other files include it as {kept_until}.
coalesce(pg_catalog.timestamptz_pl_interval(pg_catalog.clock_timestamp(),
    pg_catalog.make_interval(secs => CAST($3 AS double precision))), 'infinity')
