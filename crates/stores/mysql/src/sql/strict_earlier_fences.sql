    -- Saves the fences that a key is about to lose, and compares the transaction's leases with all that are saved.
    -- `seen` is the fence of the row or, if `buried`, of its tombstone. `owner` is its lock, and `kept` says whether that
    -- lock has advanced the row. The write has the fence `stated`, and gives the row to the lock `chosen`.
    -- The table has an entry for each lock that the row has left, and two more with the lowest and the highest hash:
    --     `unnamed`    the highest fence without a name; it binds every lock
    --     `advancers`  the highest fence of a lock that has advanced or deleted the row; it binds fences without a name
    -- All other entries of the key lie between these two. So a locking read locks no gap that another key could need.
    IF seen > 0 AND stated IS NOT NULL AND (
        NOT owner <=> chosen
        OR @fencepost_lock IS NULL AND owner IS NOT NULL
        OR IF(kept, buried, @fencepost_transaction IS NULL)
    ) THEN BEGIN
        {bounds}
        DECLARE leaving BOOLEAN DEFAULT buried OR NOT owner <=> chosen;
        DECLARE left_lock LONGBLOB DEFAULT COALESCE(owner, declared);
        DECLARE unnamed_fence BIGINT DEFAULT GREATEST(
            IF(leaving AND left_lock IS NULL, seen, 0), IF(@fencepost_lock IS NULL AND chosen IS NOT NULL, stated, 0));
        DECLARE advanced_fence BIGINT DEFAULT IF(leaving AND (kept OR buried AND NOT owner <=> chosen), seen, 0);
        DECLARE leases LONGBLOB DEFAULT
            COALESCE(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', chosen, X'09', CAST(stated AS BINARY)), '');
        DECLARE lease LONGBLOB;
        DECLARE offered, earlier BIGINT;
        DECLARE is_overtaken BOOLEAN;
        INSERT INTO `{prefix}_former` ({copies}, lock_hash, fence)
        VALUES ({key}, unnamed, unnamed_fence), ({key}, advancers, advanced_fence) ON DUPLICATE KEY
        UPDATE fence = GREATEST(fence, IF(lock_hash = unnamed, unnamed_fence, advanced_fence)), left_at = CURRENT_TIMESTAMP;
        IF leaving AND left_lock IS NOT NULL THEN
            INSERT INTO `{prefix}_former` ({copies}, lock_hash, fence) VALUES ({key}, UNHEX(SHA2(left_lock, 256)), seen)
            ON DUPLICATE KEY UPDATE fence = GREATEST(fence, seen), left_at = CURRENT_TIMESTAMP;
        END IF;

        IF owner <> chosen AND @fencepost_lock IS NOT NULL THEN
            SET seen = 0; -- the fences of two locks cannot be compared
        END IF;
        IF declared IS NULL THEN
            SELECT GREATEST(seen, fence) INTO seen FROM `{prefix}_former`
            WHERE ({copies}, lock_hash) = ({key}, unnamed) FOR UPDATE;
        END IF;
        IF @fencepost_lock IS NULL THEN
            SELECT GREATEST(seen, fence) INTO seen FROM `{prefix}_former`
            WHERE ({copies}, lock_hash) = ({key}, advancers) FOR UPDATE;
        END IF;
        WHILE LENGTH(leases) > 0 DO
            SET lease = SUBSTRING_INDEX(SUBSTRING(leases, 2), X'0A', 1),
                leases = SUBSTRING(leases, LENGTH(lease) + 2),
                offered = CAST(SUBSTRING_INDEX(lease, X'09', -1) AS SIGNED),
                lease = SUBSTRING_INDEX(lease, X'09', 1);
            SELECT MAX(fence) INTO earlier FROM `{prefix}_former`
            WHERE ({copies}, lock_hash) = ({key}, UNHEX(SHA2(lease, 256))) FOR UPDATE;
            IF offered < earlier THEN CALL fencepost_reject(NULL, offered, earlier); END IF;
            SET is_overtaken = is_overtaken OR lease = chosen AND earlier = stated;
        END WHILE;

        -- This lease had the row before another lock wrote it, so the data that its holder has read is out of date.
        IF is_overtaken AND stated >= seen AND owner <> chosen AND declared IS NULL
            AND NOT (buried OR @fencepost_advancing)
        THEN
            CALL fencepost_reject(owner, NULL, NULL);
        END IF;
    END; END IF;
    IF stated < seen THEN CALL fencepost_reject(NULL, stated, seen); END IF;
