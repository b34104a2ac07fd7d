-- What `fencepost fence-table --strict --print accounts` of 0.1.3 prints. Do not edit.
DELIMITER //
CREATE TABLE IF NOT EXISTS fencepost_empty (id INT PRIMARY KEY) ENGINE = InnoDB //

CREATE TABLE IF NOT EXISTS fencepost_probe (
    connection_id BIGINT UNSIGNED PRIMARY KEY
    /*M! , began BIGINT UNSIGNED GENERATED ALWAYS AS ROW START, ended BIGINT UNSIGNED GENERATED ALWAYS AS ROW END,
    PERIOD FOR SYSTEM_TIME (began, ended) */
) ENGINE = InnoDB /*M! WITH SYSTEM VERSIONING */ //

CREATE /*M! OR REPLACE */ PROCEDURE /*!80029 IF NOT EXISTS */ fencepost_transaction(OUT id BIGINT UNSIGNED)
BEGIN
    -- Returns a number that changes when the connection's transaction ends, or null outside a transaction.
    -- Only MySQL runs the first part, and only MariaDB the second. MariaDB shows the id of a transaction only in the rows
    -- that it writes to a versioned table. The rollback leaves nothing in that table, the binary log or the registry.
    /*!80029 SET id = (
        SELECT event_id FROM performance_schema.events_transactions_current
        WHERE thread_id = PS_CURRENT_THREAD_ID() AND state = 'ACTIVE' AND autocommit = 'NO'
    ) */
    /*M! IF @@in_transaction OR NOT @@autocommit THEN
        SAVEPOINT fencepost_probe;
        INSERT INTO fencepost_probe (connection_id) VALUES (CONNECTION_ID());
        SELECT began INTO id FROM fencepost_probe WHERE connection_id = CONNECTION_ID();
        ROLLBACK TO fencepost_probe;
    END IF */;
END //

CREATE PROCEDURE IF NOT EXISTS fencepost_set_fence(fence BIGINT)
BEGIN
    -- User variables outlive a transaction, so the fence counts only together with the transaction's number.
    DECLARE id BIGINT UNSIGNED;
    -- With autocommit off, the transaction begins at the first access to a table.
    SELECT COUNT(*) INTO id FROM fencepost_empty;
    CALL fencepost_transaction(id);
    SELECT IF(fence > 0, id, NULL), fence INTO @fencepost_transaction, @fencepost_fence;
    IF @fencepost_transaction IS NULL THEN
        SIGNAL SQLSTATE '45FP3' SET MESSAGE_TEXT =
            'no fence is set: it must be above 0, and come after BEGIN; MySQL also needs performance_schema = ON';
    END IF;
END //

CREATE PROCEDURE IF NOT EXISTS fencepost_bypass_fence()
BEGIN
    CALL fencepost_set_fence(1);
    SELECT NULL INTO @fencepost_fence;
END //

CREATE PROCEDURE IF NOT EXISTS fencepost_state_lease(
    mode VARBINARY(7), earlier LONGBLOB, lock_name VARCHAR(512) CHARSET utf8mb4, fence BIGINT)
BEGIN
    -- Sets @fencepost_leases to TRANSACTION:FENCE:MODE and a line `LOCK<tab>FENCE` for each lease.
    -- With several leases, FENCE is the word `several` and @fencepost_transaction is null, so tables of 0.1.2 reject writes.
    DECLARE name LONGBLOB DEFAULT lock_name;
    IF (name <> '' AND NOT LOCATE(X'09', name) AND NOT LOCATE(X'0A', name)) IS NOT TRUE THEN
        SIGNAL SQLSTATE '45FP3' SET MESSAGE_TEXT = 'no fence is set: pass the name of a lock';
    END IF;
    SET @fencepost_leases = CONCAT(@fencepost_transaction, ':', IF(earlier = '', fence, 'several'), ':', mode,
        earlier, X'0A', name, X'09', fence);
    IF earlier <> '' THEN
        SET @fencepost_transaction = NULL;
    END IF;
END //

CREATE PROCEDURE IF NOT EXISTS fencepost_advance(lock_name VARCHAR(512) CHARSET utf8mb4, fence BIGINT)
BEGIN
    CALL fencepost_set_fence(fence);
    CALL fencepost_state_lease('advance', '', lock_name, fence);
END //

CREATE PROCEDURE IF NOT EXISTS fencepost_add_fence(lock_name VARCHAR(512) CHARSET utf8mb4, fence BIGINT)
BEGIN
    DECLARE leases LONGBLOB DEFAULT @fencepost_leases;
    DECLARE head VARBINARY(64) DEFAULT IF(@fencepost_transaction IS NULL, 'several', CAST(@fencepost_fence AS SIGNED));
    CALL fencepost_set_fence(fence);
    SET head = CONCAT(@fencepost_transaction, ':', head, ':write');
    CALL fencepost_state_lease(
        'write', IF(LEFT(leases, LENGTH(head)) = head, SUBSTRING(leases, LENGTH(head) + 1), ''), lock_name, fence);
END //

CREATE PROCEDURE IF NOT EXISTS fencepost_read_fence()
BEGIN
    -- Checks that the transaction has set a fence, and leaves the result in variables for the rest of the statement:
    -- @fencepost_held has the lines of the leases, @fencepost_lock the first lock, and @fencepost_stated its fence.
    DECLARE id BIGINT UNSIGNED;
    DECLARE leases LONGBLOB DEFAULT @fencepost_leases;
    DECLARE head VARBINARY(64);
    DECLARE lease LONGBLOB;
    CALL fencepost_transaction(id);
    SET head = CONCAT(id, ':', IF(@fencepost_transaction IS NULL, 'several', CAST(@fencepost_fence AS SIGNED)), ':');
    IF LEFT(leases, LENGTH(head)) = head THEN
        SET lease = SUBSTRING_INDEX(SUBSTRING_INDEX(leases, X'0A', 2), X'0A', -1),
            @fencepost_held = SUBSTRING(leases, LOCATE(X'0A', leases)),
            @fencepost_advancing = SUBSTRING(leases, LENGTH(head) + 1, 7) = 'advance',
            @fencepost_lock = SUBSTRING_INDEX(lease, X'09', 1),
            @fencepost_stated = CAST(SUBSTRING_INDEX(lease, X'09', -1) AS SIGNED);
    ELSEIF id = @fencepost_transaction THEN
        SET @fencepost_held = NULL, @fencepost_advancing = FALSE, @fencepost_lock = NULL,
            @fencepost_stated = CAST(@fencepost_fence AS SIGNED);
    ELSE
        SIGNAL SQLSTATE '45FP3' SET MESSAGE_TEXT =
            'no fence is set: CALL fencepost_add_fence(LOCK, FENCE) after BEGIN; a deadlock ends the transaction and its fence';
    END IF;
    -- The start time in microseconds identifies the statement. A whole second does not count, since it may come from
    -- `SET timestamp`, which gives all statements the same time.
    SET @fencepost_read_at = NULLIF(@@timestamp, FLOOR(@@timestamp));
END //

CREATE PROCEDURE IF NOT EXISTS fencepost_reject(lock_name LONGBLOB, stated BIGINT, seen BIGINT)
BEGIN
    -- Signals a stale fence, or else that the row belongs to the lock `lock_name`.
    DECLARE message VARCHAR(128) CHARSET utf8mb4;
    IF stated < seen THEN
        SET message = CONCAT('the fence ', stated, ' is stale: this row has seen ', seen);
        SIGNAL SQLSTATE '45FP2' SET MESSAGE_TEXT = message;
    END IF;
    SET message = LEFT(CONCAT('this row belongs to the lock ', CONVERT(lock_name USING utf8mb4),
        '; hold that lock too, or advance the row if it has passed to yours'), 128);
    SIGNAL SQLSTATE '45FP5' SET MESSAGE_TEXT = message;
END //

DROP PROCEDURE IF EXISTS fencepost_install //

CREATE PROCEDURE fencepost_install() SQL SECURITY INVOKER
BEGIN
    -- Refuses a table whose writes could get past the triggers, and adds what the triggers need.
    -- The variables have a prefix, since they would hide columns of the same name.
    DECLARE fencepost_id BIGINT UNSIGNED;
    DECLARE fencepost_problem VARCHAR(128);
    DECLARE fencepost_fits BOOLEAN DEFAULT (
        SELECT data_type = 'bigint' AND extra NOT REGEXP 'GENERATED|auto_increment' FROM information_schema.columns
        WHERE table_schema = DATABASE() AND table_name = 'accounts' AND column_name = 'fence');
    START TRANSACTION;
    SELECT COUNT(*) INTO fencepost_id FROM fencepost_empty;
    CALL fencepost_transaction(fencepost_id);
    COMMIT;
    SET fencepost_problem = CASE
        WHEN fencepost_id IS NULL
            THEN 'the server does not show transactions; set performance_schema = ON, with its default instruments'
        WHEN @@global.log_bin AND @@global.binlog_format = 'STATEMENT'
            THEN 'replicas would run the triggers without a fence; set binlog_format to ROW or MIXED'
        WHEN NOT EXISTS (
            SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'accounts'
            AND engine = 'InnoDB' AND create_options NOT LIKE '%partitioned%')
            THEN 'the database has no InnoDB table of this name without partitions'
        WHEN NOT 'id' <=> (
            SELECT GROUP_CONCAT(column_name ORDER BY seq_in_index SEPARATOR '.') FROM information_schema.statistics
            WHERE table_schema = DATABASE() AND table_name = 'accounts' AND index_name = 'PRIMARY')
            THEN 'the table has no primary key, or another one than this SQL was made for; name its columns with --key'
        WHEN EXISTS (
            SELECT 1 FROM information_schema.referential_constraints
            WHERE constraint_schema = DATABASE() AND table_name = 'accounts'
            AND CONCAT(update_rule, delete_rule) REGEXP 'CASCADE|SET')
            THEN 'a foreign key with CASCADE or SET NULL changes rows without running triggers; make it RESTRICT'
        WHEN EXISTS (
            SELECT 1 FROM information_schema.triggers WHERE trigger_schema = DATABASE()
            AND trigger_name = 'fencepost_accounts_insert' AND event_object_table <> 'accounts')
            THEN 'a renamed table has the triggers of this name; remove them with --remove, and fence both tables'
        WHEN NOT fencepost_fits
            THEN 'the column cannot hold fences; make it a plain BIGINT, or name another column'
    END;
    IF fencepost_problem IS NOT NULL THEN
        SIGNAL SQLSTATE '45FP4' SET MESSAGE_TEXT = fencepost_problem;
    END IF;
    BEGIN
        DECLARE EXIT HANDLER FOR 1054 SIGNAL SQLSTATE '45FP4'
            SET MESSAGE_TEXT = 'its lock names a column that it does not have; check the names in the braces';
        SELECT COUNT(NULL) INTO fencepost_id FROM `accounts` AS OLD WHERE FALSE;
    END;

    IF fencepost_fits IS NULL THEN
        ALTER TABLE `accounts` ADD COLUMN `fence` BIGINT NOT NULL DEFAULT 0;
    END IF;
    -- These columns record the lock of the row's fence, and whether that lock has advanced the row or only written it.
    IF NOT EXISTS (
        SELECT 1 FROM information_schema.columns
        WHERE table_schema = DATABASE() AND table_name = 'accounts' AND column_name = 'fencepost_lock'
    ) THEN
        ALTER TABLE `accounts` ADD COLUMN fencepost_lock VARBINARY(512) INVISIBLE,
            ADD COLUMN fencepost_advanced BOOLEAN NOT NULL DEFAULT FALSE INVISIBLE;
    END IF;

    -- The copies of the key have its types and collations, so both tables agree on which keys are equal.
    CREATE TABLE IF NOT EXISTS `fencepost_accounts_deleted` (
        fence BIGINT NOT NULL DEFAULT 0, deleted_at DATETIME NOT NULL DEFAULT CURRENT_TIMESTAMP, PRIMARY KEY (key_1)
    ) ENGINE = InnoDB SELECT `id` AS key_1 FROM `accounts` LIMIT 0;
    IF NOT EXISTS (
        SELECT 1 FROM information_schema.columns
        WHERE table_schema = DATABASE() AND table_name = 'fencepost_accounts_deleted' AND column_name = 'lock_name'
    ) THEN
        -- This table keeps the fences of the former locks of each row. A hash keeps the key within the limit of an index.
        DROP TABLE IF EXISTS `fencepost_accounts_former`;
        CREATE TABLE `fencepost_accounts_former` (
            lock_hash BINARY(32) NOT NULL DEFAULT '', fence BIGINT NOT NULL DEFAULT 0,
            left_at DATETIME NOT NULL DEFAULT CURRENT_TIMESTAMP, PRIMARY KEY (key_1, lock_hash)
        ) ENGINE = InnoDB SELECT `id` AS key_1 FROM `accounts` LIMIT 0;
        ALTER TABLE `fencepost_accounts_deleted` ADD COLUMN lock_name VARBINARY(512);
    END IF;

    -- TRUNCATE runs no triggers, but the foreign key of an empty table stops it.
    CREATE TABLE IF NOT EXISTS `fencepost_accounts_guard` LIKE `fencepost_accounts_deleted`;
    IF NOT EXISTS (
        SELECT 1 FROM information_schema.referential_constraints
        WHERE constraint_schema = DATABASE() AND table_name = 'fencepost_accounts_guard'
    ) THEN
        ALTER TABLE `fencepost_accounts_guard`
        ADD CONSTRAINT `fencepost_accounts_no_truncate` FOREIGN KEY (key_1) REFERENCES `accounts` (`id`);
    END IF;
END //

CALL fencepost_install() //

DROP PROCEDURE fencepost_install //

LOCK TABLES `accounts` WRITE //

CREATE TRIGGER IF NOT EXISTS `fencepost_accounts_no_insert` BEFORE INSERT ON `accounts` FOR EACH ROW SIGNAL SQLSTATE '45FP4' SET MESSAGE_TEXT = 'an installation was interrupted; run fencepost fence-table --strict again' //

CREATE TRIGGER IF NOT EXISTS `fencepost_accounts_no_update` BEFORE UPDATE ON `accounts` FOR EACH ROW SIGNAL SQLSTATE '45FP4' SET MESSAGE_TEXT = 'an installation was interrupted; run fencepost fence-table --strict again' //

CREATE TRIGGER IF NOT EXISTS `fencepost_accounts_no_delete` BEFORE DELETE ON `accounts` FOR EACH ROW SIGNAL SQLSTATE '45FP4' SET MESSAGE_TEXT = 'an installation was interrupted; run fencepost fence-table --strict again' //

DROP TRIGGER IF EXISTS `fencepost_accounts_insert` //

CREATE TRIGGER `fencepost_accounts_insert` BEFORE INSERT ON `accounts` FOR EACH ROW
BEGIN
    DECLARE declared LONGBLOB DEFAULT NULL;
    IF NOT @fencepost_read_at <=> @@timestamp THEN CALL fencepost_read_fence(); END IF;
    -- The insert may generate the key, and then nobody can hold its lock. So a new row can have any lock.
    IF IF(LOCATE(CONCAT(X'0A', declared, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', declared, X'09'), -1), X'0A', 1) AS SIGNED), NULL) IS NOT NULL THEN
        SET NEW.`fence` = IF(LOCATE(CONCAT(X'0A', declared, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', declared, X'09'), -1), X'0A', 1) AS SIGNED), NULL), NEW.fencepost_lock = declared, NEW.fencepost_advanced = @fencepost_advancing;
    ELSEIF @fencepost_stated IS NOT NULL THEN
        IF @fencepost_lock IS NULL AND declared IS NOT NULL THEN SIGNAL SQLSTATE '45FP5' SET MESSAGE_TEXT = 'the fence names no lock, and this table demands one; CALL fencepost_add_fence(LOCK, FENCE), or upgrade the client'; END IF;
        SET NEW.`fence` = CAST(@fencepost_stated AS SIGNED), NEW.fencepost_lock = @fencepost_lock,
            NEW.fencepost_advanced = @fencepost_advancing;
    END IF;
END //

DROP TRIGGER IF EXISTS `fencepost_accounts_update` //

CREATE TRIGGER `fencepost_accounts_update` BEFORE UPDATE ON `accounts` FOR EACH ROW
-- The usual case takes two steps: the statement has checked its transaction, and the row stays with the first lock.
IF @fencepost_read_at = @@timestamp AND OLD.`fence` <= CAST(@fencepost_stated AS SIGNED) AND (
    @fencepost_lock IS NULL AND NULL IS NULL
    OR OLD.fencepost_lock = CAST(@fencepost_lock AS BINARY) AND OLD.fencepost_advanced >= @fencepost_advancing
    AND COALESCE(NULL = OLD.fencepost_lock, TRUE))
THEN
    SET NEW.`fence` = CAST(@fencepost_stated AS SIGNED);
ELSE BEGIN
    -- Chooses the lease for a row that exists, and checks its fence. `stated` is null while the transaction bypasses the check.
    DECLARE seen BIGINT DEFAULT OLD.`fence`;
    DECLARE owner VARBINARY(512) DEFAULT IF(seen > 0, OLD.fencepost_lock, NULL);
    DECLARE declared LONGBLOB DEFAULT NULL;
    DECLARE chosen LONGBLOB;
    DECLARE stated BIGINT;
    IF NOT @fencepost_read_at <=> @@timestamp THEN CALL fencepost_read_fence(); END IF;
    IF @fencepost_lock IS NULL THEN
        SET chosen = owner, stated = CAST(@fencepost_stated AS SIGNED);
        IF stated IS NOT NULL AND declared IS NOT NULL THEN SIGNAL SQLSTATE '45FP5' SET MESSAGE_TEXT = 'the fence names no lock, and this table demands one; CALL fencepost_add_fence(LOCK, FENCE), or upgrade the client'; END IF;
    ELSE
        SET chosen = COALESCE(declared,
            IF(NOT @fencepost_advancing AND (OLD.fencepost_advanced OR IF(LOCATE(CONCAT(X'0A', owner, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', owner, X'09'), -1), X'0A', 1) AS SIGNED), NULL) IS NOT NULL), owner, NULL),
            CAST(@fencepost_lock AS BINARY));
        SET stated = IF(LOCATE(CONCAT(X'0A', chosen, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', chosen, X'09'), -1), X'0A', 1) AS SIGNED), NULL);
        IF stated IS NULL THEN
            CALL fencepost_reject(chosen, NULL, NULL);
        ELSEIF owner <> chosen THEN
            -- The fences of two locks cannot be compared. So the row keeps the fence of the lock `owner`,
            -- and `seen` becomes the last fence of the lock `chosen`.
            INSERT INTO `fencepost_accounts_former` (key_1, lock_hash, fence)
            VALUES (OLD.`id`, UNHEX(SHA2(owner, 256)), seen), (OLD.`id`, UNHEX(SHA2(chosen, 256)), 0)
            ON DUPLICATE KEY UPDATE left_at = CURRENT_TIMESTAMP,
                fence = IF(lock_hash = UNHEX(SHA2(owner, 256)), GREATEST(fence, seen), fence);
            SELECT fence INTO seen FROM `fencepost_accounts_former`
            WHERE (key_1, lock_hash) = (OLD.`id`, UNHEX(SHA2(chosen, 256))) FOR UPDATE;
            -- This lease had the row before another lock wrote it, so the data that its holder has read is out of date.
            IF stated = seen AND NOT @fencepost_advancing AND declared IS NULL THEN
                CALL fencepost_reject(owner, NULL, NULL);
            END IF;
        END IF;
    END IF;
    IF stated < seen THEN CALL fencepost_reject(NULL, stated, seen); END IF;
    IF stated IS NOT NULL THEN
        SET NEW.`fence` = stated, NEW.fencepost_lock = chosen,
            NEW.fencepost_advanced = @fencepost_advancing OR OLD.fencepost_advanced AND owner <=> chosen;
    END IF;
END; END IF //

DROP TRIGGER IF EXISTS `fencepost_accounts_delete` //

CREATE TRIGGER `fencepost_accounts_delete` BEFORE DELETE ON `accounts` FOR EACH ROW
BEGIN
    -- Chooses the lease for a row that exists, and checks its fence. `stated` is null while the transaction bypasses the check.
    DECLARE seen BIGINT DEFAULT OLD.`fence`;
    DECLARE owner VARBINARY(512) DEFAULT IF(seen > 0, OLD.fencepost_lock, NULL);
    DECLARE declared LONGBLOB DEFAULT NULL;
    DECLARE chosen LONGBLOB;
    DECLARE stated BIGINT;
    IF NOT @fencepost_read_at <=> @@timestamp THEN CALL fencepost_read_fence(); END IF;
    IF @fencepost_lock IS NULL THEN
        SET chosen = owner, stated = CAST(@fencepost_stated AS SIGNED);
        IF stated IS NOT NULL AND declared IS NOT NULL THEN SIGNAL SQLSTATE '45FP5' SET MESSAGE_TEXT = 'the fence names no lock, and this table demands one; CALL fencepost_add_fence(LOCK, FENCE), or upgrade the client'; END IF;
    ELSE
        SET chosen = COALESCE(declared,
            IF(NOT @fencepost_advancing AND (OLD.fencepost_advanced OR IF(LOCATE(CONCAT(X'0A', owner, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', owner, X'09'), -1), X'0A', 1) AS SIGNED), NULL) IS NOT NULL), owner, NULL),
            CAST(@fencepost_lock AS BINARY));
        SET stated = IF(LOCATE(CONCAT(X'0A', chosen, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', chosen, X'09'), -1), X'0A', 1) AS SIGNED), NULL);
        IF stated IS NULL THEN
            CALL fencepost_reject(chosen, NULL, NULL);
        ELSEIF owner <> chosen THEN
            -- The fences of two locks cannot be compared. So the row keeps the fence of the lock `owner`,
            -- and `seen` becomes the last fence of the lock `chosen`.
            INSERT INTO `fencepost_accounts_former` (key_1, lock_hash, fence)
            VALUES (OLD.`id`, UNHEX(SHA2(owner, 256)), seen), (OLD.`id`, UNHEX(SHA2(chosen, 256)), 0)
            ON DUPLICATE KEY UPDATE left_at = CURRENT_TIMESTAMP,
                fence = IF(lock_hash = UNHEX(SHA2(owner, 256)), GREATEST(fence, seen), fence);
            SELECT fence INTO seen FROM `fencepost_accounts_former`
            WHERE (key_1, lock_hash) = (OLD.`id`, UNHEX(SHA2(chosen, 256))) FOR UPDATE;
            -- This lease had the row before another lock wrote it, so the data that its holder has read is out of date.
            IF stated = seen AND NOT @fencepost_advancing AND declared IS NULL THEN
                CALL fencepost_reject(owner, NULL, NULL);
            END IF;
        END IF;
    END IF;
    IF stated < seen THEN CALL fencepost_reject(NULL, stated, seen); END IF;
    REPLACE INTO `fencepost_accounts_deleted` (key_1, fence, lock_name)
    VALUES (OLD.`id`, COALESCE(stated, OLD.`fence`, 0), chosen);
END //

DROP TRIGGER IF EXISTS `fencepost_accounts_inserted` //

CREATE TRIGGER `fencepost_accounts_inserted` AFTER INSERT ON `accounts` FOR EACH ROW
BEGIN
    -- This check runs after the write, because only then has the insert waited for a concurrent delete of its key.
    -- Checks a new key against the fence of a deleted row.
    -- The upsert locks one key. A locking read of a missing key would lock a gap, and cause deadlocks.
    DECLARE seen BIGINT;
    DECLARE owner VARBINARY(512);
    DECLARE chosen VARBINARY(512) DEFAULT NEW.fencepost_lock;
    INSERT INTO `fencepost_accounts_deleted` (key_1) VALUES (NEW.`id`) ON DUPLICATE KEY UPDATE fence = fence;
    SELECT fence, lock_name INTO seen, owner FROM `fencepost_accounts_deleted` WHERE (key_1) = (NEW.`id`) FOR UPDATE;
    IF seen > 0 AND @fencepost_stated IS NOT NULL THEN
        IF IF(LOCATE(CONCAT(X'0A', owner, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', owner, X'09'), -1), X'0A', 1) AS SIGNED), NULL) < seen THEN
            CALL fencepost_reject(NULL, IF(LOCATE(CONCAT(X'0A', owner, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', owner, X'09'), -1), X'0A', 1) AS SIGNED), NULL), seen);
        ELSEIF owner <> chosen AND @fencepost_lock IS NOT NULL THEN
            -- The fences of two locks cannot be compared. So the row keeps the fence of the lock `owner`,
            -- and `seen` becomes the last fence of the lock `chosen`.
            INSERT INTO `fencepost_accounts_former` (key_1, lock_hash, fence)
            VALUES (NEW.`id`, UNHEX(SHA2(owner, 256)), seen), (NEW.`id`, UNHEX(SHA2(chosen, 256)), 0)
            ON DUPLICATE KEY UPDATE left_at = CURRENT_TIMESTAMP,
                fence = IF(lock_hash = UNHEX(SHA2(owner, 256)), GREATEST(fence, seen), fence);
            SELECT fence INTO seen FROM `fencepost_accounts_former`
            WHERE (key_1, lock_hash) = (NEW.`id`, UNHEX(SHA2(chosen, 256))) FOR UPDATE;
        END IF;
        IF NEW.`fence` < seen THEN CALL fencepost_reject(NULL, NEW.`fence`, seen); END IF;
    END IF;
    DELETE FROM `fencepost_accounts_deleted` WHERE (key_1) = (NEW.`id`);
END //

DROP TRIGGER IF EXISTS `fencepost_accounts_updated` //

CREATE TRIGGER `fencepost_accounts_updated` AFTER UPDATE ON `accounts` FOR EACH ROW
IF (OLD.`id`) <> (NEW.`id`) THEN BEGIN
    -- Checks a new key against the fence of a deleted row.
    -- The upsert locks one key. A locking read of a missing key would lock a gap, and cause deadlocks.
    DECLARE seen BIGINT;
    DECLARE owner VARBINARY(512);
    DECLARE chosen VARBINARY(512) DEFAULT NEW.fencepost_lock;
    INSERT INTO `fencepost_accounts_deleted` (key_1) VALUES (NEW.`id`) ON DUPLICATE KEY UPDATE fence = fence;
    SELECT fence, lock_name INTO seen, owner FROM `fencepost_accounts_deleted` WHERE (key_1) = (NEW.`id`) FOR UPDATE;
    IF seen > 0 AND @fencepost_stated IS NOT NULL THEN
        IF IF(LOCATE(CONCAT(X'0A', owner, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', owner, X'09'), -1), X'0A', 1) AS SIGNED), NULL) < seen THEN
            CALL fencepost_reject(NULL, IF(LOCATE(CONCAT(X'0A', owner, X'09'), CAST(@fencepost_held AS BINARY)), CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(CAST(@fencepost_held AS BINARY), CONCAT(X'0A', owner, X'09'), -1), X'0A', 1) AS SIGNED), NULL), seen);
        ELSEIF owner <> chosen AND @fencepost_lock IS NOT NULL THEN
            -- The fences of two locks cannot be compared. So the row keeps the fence of the lock `owner`,
            -- and `seen` becomes the last fence of the lock `chosen`.
            INSERT INTO `fencepost_accounts_former` (key_1, lock_hash, fence)
            VALUES (NEW.`id`, UNHEX(SHA2(owner, 256)), seen), (NEW.`id`, UNHEX(SHA2(chosen, 256)), 0)
            ON DUPLICATE KEY UPDATE left_at = CURRENT_TIMESTAMP,
                fence = IF(lock_hash = UNHEX(SHA2(owner, 256)), GREATEST(fence, seen), fence);
            SELECT fence INTO seen FROM `fencepost_accounts_former`
            WHERE (key_1, lock_hash) = (NEW.`id`, UNHEX(SHA2(chosen, 256))) FOR UPDATE;
        END IF;
        IF NEW.`fence` < seen THEN CALL fencepost_reject(NULL, NEW.`fence`, seen); END IF;
    END IF;
    DELETE FROM `fencepost_accounts_deleted` WHERE (key_1) = (NEW.`id`);
    REPLACE INTO `fencepost_accounts_deleted` (key_1, fence, lock_name)
    VALUES (OLD.`id`, COALESCE(IF(@fencepost_stated IS NULL, OLD.`fence`, NEW.`fence`), 0), NEW.fencepost_lock);
END; END IF //

DROP TRIGGER IF EXISTS `fencepost_accounts_8886963b` //

DROP TRIGGER `fencepost_accounts_no_insert` //

DROP TRIGGER `fencepost_accounts_no_update` //

DROP TRIGGER `fencepost_accounts_no_delete` //

UNLOCK TABLES //
DELIMITER ;
