CREATE TABLE IF NOT EXISTS fencepost_empty (id INT PRIMARY KEY) ENGINE = InnoDB //

CREATE TABLE IF NOT EXISTS fencepost_probe (
    connection_id BIGINT UNSIGNED PRIMARY KEY
    /*M! , began BIGINT UNSIGNED GENERATED ALWAYS AS ROW START, ended BIGINT UNSIGNED GENERATED ALWAYS AS ROW END,
    PERIOD FOR SYSTEM_TIME (began, ended) */
) ENGINE = InnoDB /*M! WITH SYSTEM VERSIONING */ //

CREATE /*M! OR REPLACE */ PROCEDURE /*!80029 IF NOT EXISTS */ fencepost_check_fence(seen BIGINT)
BEGIN
    -- Only the triggers of 0.1.2 call this procedure, before and after each row. It reads the transaction once for each
    -- statement, as `fencepost_read_fence` does. It must be in place before the next procedure is replaced.
    DECLARE id BIGINT UNSIGNED DEFAULT @fencepost_transaction;
    DECLARE message VARCHAR(128);
    IF NOT (@fencepost_checked_at <=> @@timestamp OR @fencepost_read_at <=> @@timestamp) THEN
        CALL fencepost_transaction(id);
    END IF;
    IF (id = @fencepost_transaction) IS NOT TRUE THEN
        SIGNAL SQLSTATE '45FP3' SET MESSAGE_TEXT =
            'no fence is set: CALL fencepost_set_fence(FENCE) after BEGIN; a table of 0.1.2 takes only one lock';
    END IF;
    SELECT NULLIF(@@timestamp, FLOOR(@@timestamp)) INTO @fencepost_checked_at;
    IF CAST(@fencepost_fence AS SIGNED) < seen THEN
        SET message = CONCAT('the fence ', @fencepost_fence, ' is stale: this row has seen ', seen);
        SIGNAL SQLSTATE '45FP2' SET MESSAGE_TEXT = message;
    END IF;
END //

CREATE /*M! OR REPLACE */ PROCEDURE /*!80029 IF NOT EXISTS */ fencepost_transaction(OUT id BIGINT UNSIGNED)
/*M! COMMENT 'opens no snapshot' */
BEGIN
    -- Returns a number that changes when the connection's transaction ends, or null outside a transaction.
    -- Only MySQL runs the first part, and only MariaDB the second. MariaDB shows the id of a transaction only in the rows
    -- that it writes to a versioned table. The rollback leaves nothing in that table, the binary log or the registry.
    -- If the calling statement fails later, MariaDB undoes only what it wrote after that rollback. So triggers must call
    -- this procedure only before the statement's first row.
    /*!80029 SET id = (
        SELECT event_id FROM performance_schema.events_transactions_current
        WHERE thread_id = PS_CURRENT_THREAD_ID() AND state = 'ACTIVE' AND autocommit = 'NO'
    ) */
    /*M! IF @@in_transaction OR NOT @@autocommit THEN
        SAVEPOINT fencepost_probe;
        INSERT INTO fencepost_probe (connection_id) VALUES (CONNECTION_ID());
        SELECT began INTO id FROM fencepost_probe WHERE connection_id = CONNECTION_ID() LOCK IN SHARE MODE;
        ROLLBACK TO fencepost_probe;
    END IF */;
END //

CREATE /*M! OR REPLACE */ PROCEDURE /*!80029 IF NOT EXISTS */ fencepost_set_fence(fence BIGINT)
/*M! COMMENT 'opens no snapshot' */
BEGIN
    -- User variables outlive a transaction, so the fence counts only together with the transaction's number.
    DECLARE id BIGINT UNSIGNED;
    -- With autocommit off, the transaction begins at the first access to a table.
    -- Every read here and in the triggers must be a locking one. A plain read would open the transaction's snapshot, and
    -- with `innodb_snapshot_isolation`, MariaDB would then reject a write to any row that has changed since.
    SELECT COUNT(*) INTO id FROM fencepost_empty /*M! LOCK IN SHARE MODE */;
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
