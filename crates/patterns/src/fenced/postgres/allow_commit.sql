-- Undoes `forbid_commit.sql`, which proves that the work's transaction is still open and can commit.
--
-- It fails with 25P02 if the work has swallowed an error, so that a COMMIT would silently roll back, and with 34000 if
-- the work has ended the transaction.
CLOSE fencepost_no_commit
