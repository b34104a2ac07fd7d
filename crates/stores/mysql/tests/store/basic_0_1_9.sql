-- What `fencepost fence-table --print orders` of 0.1.9 prints. Do not edit.
ALTER TABLE `orders` ADD COLUMN `fence` BIGINT NOT NULL DEFAULT 0;
DELIMITER //
CREATE TRIGGER `fencepost_orders_6c3d489d` BEFORE UPDATE ON `orders` FOR EACH ROW
IF COALESCE(NEW.`fence`, 0) < OLD.`fence` THEN
    SIGNAL SQLSTATE '45FP2' SET MESSAGE_TEXT = 'the fence is stale: this row has seen a newer one; if fences come from clocks, compare the clocks';
END IF //
DELIMITER ;
