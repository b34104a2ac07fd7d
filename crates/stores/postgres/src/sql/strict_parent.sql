    -- A step of strict_table.sql and strict_table_removal.sql: finds the table that the target is a partition or child of.
    -- That is the highest ancestor with the same trigger function, or else the highest of all. Its fields are null if
    -- there is none.
    WITH RECURSIVE ancestors (id, depth) AS (
        SELECT inhparent, 1 FROM pg_inherits WHERE inhrelid = target
        UNION SELECT inhparent, depth + 1 FROM pg_inherits JOIN ancestors ON inhrelid = id
    )
    SELECT id::regclass AS name,
        EXISTS (SELECT FROM pg_trigger WHERE tgrelid = id AND tgfoid = to_regprocedure(tombstones || '()')) AS shares_checks
    INTO parent FROM ancestors ORDER BY shares_checks DESC, depth DESC LIMIT 1;
