-- Adds the columns that tables of this version may lack, and drops the `CHECK` constraints that they may still have. It is
-- the last step, since clients wait while it has locked a table.

DO $$
DECLARE
    usual text := pg_catalog.current_setting('lock_timeout');
BEGIN
    -- Each change waits for all readers of its table, and all claims wait behind it.
    SET LOCAL lock_timeout = '1s';
    BEGIN
        PERFORM first_ticket FROM fencepost.locks LIMIT 0;
    EXCEPTION WHEN undefined_column THEN
        ALTER TABLE fencepost.locks ADD COLUMN IF NOT EXISTS first_ticket bigint NOT NULL DEFAULT 0,
            DROP CONSTRAINT IF EXISTS locks_fence_check, DROP CONSTRAINT IF EXISTS locks_permits_check,
            DROP CONSTRAINT IF EXISTS locks_owner_check, DROP CONSTRAINT IF EXISTS locks_ttl_check,
            DROP CONSTRAINT IF EXISTS locks_check;
        ALTER TABLE fencepost.claims DROP CONSTRAINT IF EXISTS claims_owner_check, DROP CONSTRAINT IF EXISTS claims_ttl_check;
    END;
    BEGIN
        PERFORM table_oid FROM fencepost.state;
    EXCEPTION WHEN undefined_column THEN
        ALTER TABLE fencepost.state ADD COLUMN IF NOT EXISTS table_oid oid;
        -- Fills the column, so that the next dump has it.
        PERFORM fencepost.find_epoch();
    END;
    PERFORM pg_catalog.set_config('lock_timeout', usual, true);
EXCEPTION WHEN lock_not_available THEN
    RAISE 'a dump or another long transaction reads the tables; upgrade them when it has ended' USING ERRCODE = '53000';
END $$;
