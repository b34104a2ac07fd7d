-- What `fencepost fence-table --print orders` of 0.1.9 prints. Do not edit.
-- Makes a table reject stale fences. A column keeps the newest fence that each row has seen, and no update can lower it.
-- A new row starts with the fence that the insert gives it, or with 0.

ALTER TABLE "orders" ADD COLUMN IF NOT EXISTS "fence" bigint NOT NULL DEFAULT 0;

CREATE OR REPLACE FUNCTION "fencepost_refuse_stale_fence"() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    offered bigint;
    seen    bigint;
BEGIN
    -- All names are qualified. The user who updates the row sets the search_path, and could otherwise replace a function.
    IF NOT EXISTS (
        SELECT FROM pg_catalog.pg_attribute
        WHERE attrelid OPERATOR(pg_catalog.=) TG_RELID AND attname OPERATOR(pg_catalog.=) TG_ARGV[0]::pg_catalog.name
    ) THEN
        RAISE EXCEPTION 'the fence of % cannot be checked, because its column % is gone', TG_TABLE_NAME, TG_ARGV[0]
            USING HINT = 'run `fencepost fence-table` with the new name of the column, or drop the trigger.';
    END IF;
    EXECUTE pg_catalog.format('SELECT ($1).%1$I, ($2).%1$I', TG_ARGV[0]) INTO offered, seen USING NEW, OLD;
    -- A column that existed before may allow null. Null counts as 0, or an update to null would let the row accept any fence.
    IF coalesce(offered, 0) OPERATOR(pg_catalog.<) seen THEN
        RAISE EXCEPTION 'the fence % is stale: this row of % has seen %', coalesce(offered, 0), TG_TABLE_NAME, seen
            USING ERRCODE = 'FP002', CONSTRAINT = 'fencepost_stale', DETAIL = seen::pg_catalog.text,
            HINT = 'stop the work that the lock protects. If the lock has not passed on, another lock has written the row; '
                'or, if the fences come from clocks, compare the clocks of the servers that issue them.';
    END IF;
    RETURN NEW;
END $$;

DROP TRIGGER IF EXISTS fencepost_refuse_stale_fence ON "orders";
-- With the condition, only stale updates call the function. The function checks again, since the triggers of earlier
-- releases call it for each row.
CREATE TRIGGER fencepost_refuse_stale_fence BEFORE UPDATE ON "orders"
    FOR EACH ROW WHEN (coalesce(NEW."fence"::bigint, 0) OPERATOR(pg_catalog.<) OLD."fence"::bigint)
    EXECUTE FUNCTION "fencepost_refuse_stale_fence"('fence');
