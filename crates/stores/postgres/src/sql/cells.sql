-- Cells: values that change on condition of their version.
--
-- A cell that was removed, or has expired, keeps its row, so that no version comes twice. When pruning deletes that
-- row, the version goes into the minimum fence, as a lock's fence does.

-- Changes a cell, and notifies the clients that wait for it.
--
-- a_by        identifies this change, so that the function recognizes a repeat
-- a_expected  the version that must be there, or null for no cell
-- a_value     the new value, or null to remove the cell
-- a_ttl       milliseconds until it expires, or null
-- a_mark      identifies the cell in messages
-- done        true: the change is made, and `version` is set; false: the other columns show the present cell, if any
CREATE OR REPLACE FUNCTION fencepost.change_cell(
    a_namespace text, a_key text, a_by bytea, a_expected bigint, a_value bytea, a_ttl bigint, a_mark text,
    OUT done boolean, OUT version bigint, OUT value bytea, OUT writer bytea, OUT left_ms bigint
) LANGUAGE plpgsql AS $$
DECLARE
    c     fencepost.cells;
    there boolean;
BEGIN
    IF NOT EXISTS (SELECT FROM fencepost.state WHERE started = pg_postmaster_start_time() AND table_oid = tableoid) THEN
        PERFORM fencepost.find_epoch();
    END IF;
    FOR inserts IN 0 .. 100 LOOP
        SELECT * INTO c FROM fencepost.cells AS k WHERE k.namespace = a_namespace AND k.key = a_key FOR NO KEY UPDATE;
        EXIT WHEN FOUND OR a_expected IS NOT NULL;
        IF inserts = 100 THEN
            RAISE insufficient_privilege USING MESSAGE = 'a policy of row-level security hides the row of this cell';
        END IF;
        -- Without a version yet. It gets one below, by a statement that sees the minimum fence left by a deletion just
        -- before.
        INSERT INTO fencepost.cells (namespace, key, version, writer) VALUES (a_namespace, a_key, 0, a_by)
        ON CONFLICT (namespace, key) DO NOTHING;
    END LOOP;
    there := fencepost.is_there(c);
    IF there AND c.writer = a_by THEN
        done := true;
        version := c.version;
        RETURN;
    END IF;
    IF (CASE WHEN there THEN c.version END) IS DISTINCT FROM a_expected THEN
        done := false;
        IF there THEN
            version := c.version;
            value := c.value;
            writer := c.writer;
            left_ms := fencepost.left_of(c);
        END IF;
        RETURN;
    END IF;
    UPDATE fencepost.cells AS k
    SET value = a_value, writer = a_by,
        version = CASE WHEN a_value IS NULL THEN k.version ELSE greatest(k.version, s.epoch, s.floor) + 1 END,
        expires_at = clock_timestamp() + CASE WHEN a_value IS NULL THEN 0 ELSE a_ttl END * interval '1 millisecond'
    FROM fencepost.state AS s
    WHERE k.namespace = a_namespace AND k.key = a_key
    RETURNING k.version INTO version;
    done := true;
    -- A client that waits for a cell has this lock while it listens.
    IF NOT pg_try_advisory_xact_lock('fencepost.locks'::regclass::integer, 0) THEN
        PERFORM pg_notify('fencepost_cells', 'c' || a_mark);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION fencepost.is_there(c fencepost.cells) RETURNS boolean LANGUAGE sql AS $$
    SELECT c.value IS NOT NULL AND coalesce(c.expires_at > clock_timestamp(), true)
$$;

-- The milliseconds until a cell expires, rounded up; null if it does not expire.
CREATE OR REPLACE FUNCTION fencepost.left_of(c fencepost.cells) RETURNS bigint LANGUAGE sql AS $$
    SELECT CASE WHEN isfinite(c.expires_at) THEN
        ceil(greatest(extract(epoch FROM c.expires_at - clock_timestamp()) * 1000, 0))::bigint
    END
$$;

-- A cell, if it is there.
CREATE OR REPLACE FUNCTION fencepost.look_at_cell(
    a_namespace text, a_key text, OUT value bytea, OUT version bigint, OUT writer bytea, OUT left_ms bigint
) RETURNS SETOF record LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT c.value, c.version, c.writer, fencepost.left_of(c) FROM fencepost.cells AS c
    WHERE c.namespace = a_namespace AND c.key = a_key AND fencepost.is_there(c);
END $$;

CREATE OR REPLACE FUNCTION fencepost.leave_version() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE fencepost.state SET floor = OLD.version WHERE floor < OLD.version;
    RETURN NULL;
END $$;

