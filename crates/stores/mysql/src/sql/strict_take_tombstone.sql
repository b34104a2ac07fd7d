    -- Checks a new key against the fence of a deleted row.
    -- The upsert locks one key. A locking read of a missing key would lock a gap, and cause deadlocks.
    DECLARE buried BOOLEAN DEFAULT TRUE;
    DECLARE seen BIGINT;
    DECLARE owner VARBINARY(512);
    DECLARE kept BOOLEAN;
    DECLARE declared LONGBLOB DEFAULT {new_lock};
    DECLARE chosen VARBINARY(512) DEFAULT NEW.fencepost_lock;
    DECLARE stated BIGINT DEFAULT IF(@fencepost_stated IS NULL, NULL, NEW.{column});
    INSERT INTO `{prefix}_deleted` ({copies}) VALUES ({new_key}) ON DUPLICATE KEY UPDATE fence = fence;
    SELECT fence, lock_name, advanced INTO seen, owner, kept FROM `{prefix}_deleted` WHERE ({copies}) = ({new_key}) FOR UPDATE;
{earlier_fences}
    DELETE FROM `{prefix}_deleted` WHERE ({copies}) = ({new_key});
