-- Locks the table and adds the fence column. A partition is refused first, since it cannot get a column of its own.
IF pg_partition_root(target) <> target THEN
    RAISE invalid_table_definition
        USING MESSAGE = format('%s is not changed: it is part of %s', target, pg_partition_root(target)),
        HINT = 'fence that table instead, which also covers its partitions';
END IF;

-- This statement locks the table, also if it has the column. So two installations run one after the other.
EXECUTE format('ALTER TABLE %s ADD COLUMN IF NOT EXISTS %I bigint NOT NULL DEFAULT 0', target, fence);
IF (SELECT atttypid <> 'bigint'::regtype OR attgenerated <> '' FROM pg_attribute
    WHERE attrelid = target AND attname = fence) THEN
    RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: its column %I is unfit', target, fence),
        HINT = 'make it a bigint that is not generated, or name another column';
END IF;
