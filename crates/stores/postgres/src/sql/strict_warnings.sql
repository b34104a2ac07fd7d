-- Returns a row for each reason why the triggers cannot protect a strict table completely: the reason and its cure.
SELECT 'the primary key is DEFERRABLE, so a row can accept a stale fence after a statement has swapped keys; '
    'make the key NOT DEFERRABLE'
FROM pg_catalog.pg_constraint WHERE conrelid = pg_catalog.to_regclass({table}) AND contype = 'p' AND condeferrable
UNION ALL
SELECT pg_catalog.format('triggers cannot read the virtual column %I, so the declared lock has no effect; '
    'make the column STORED, or name the lock by other columns', attname)
FROM pg_catalog.pg_attribute WHERE attrelid = pg_catalog.to_regclass({table}) AND attgenerated = 'v'
    AND pg_catalog.strpos({old_lock}, pg_catalog.format('OLD."%s"', pg_catalog.replace(attname, '"', '""'))) > 0
