-- What tables of this version may lack. The last step, since clients wait while it has the table.

DO $$
BEGIN
    PERFORM table_oid FROM fencepost.state;
EXCEPTION WHEN undefined_column THEN
    -- This waits for each reader of the table, such as a dump, and all claims wait behind it.
    SET LOCAL lock_timeout = '1s';
    ALTER TABLE fencepost.state ADD COLUMN IF NOT EXISTS table_oid oid;
END $$;
