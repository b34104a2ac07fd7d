-- Refuses a declared lock that would have no effect. If the caller has neither given nor removed one, it first sets
-- `old_lock` and `new_lock` to the one that the table has.
DECLARE
    lock_columns pg_catalog.name[] := ARRAY[{lock_columns}]::pg_catalog.name[];
    kept_lock    pg_catalog.text;
    missing      pg_catalog.name;
    unreadable   pg_catalog.name;
BEGIN
    IF {keeps_lock} THEN
        -- The trigger function's source has it as a list of strings and of columns, as `lock_of` in script.rs writes it.
        SELECT substring(prosrc FROM $re$declared := ([(][(](?:E'(?:[^']|'')*'|OLD[.]"(?:[^"]|"")*"::text| [|][|] )+[)] COLLATE "C"[)]);$re$)
        INTO kept_lock FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
        WHERE tgrelid = target AND tgfoid = to_regprocedure(tombstones || '()');
        IF kept_lock IS NOT NULL THEN
            SELECT kept_lock,
                format('((%s) COLLATE "C")', string_agg(coalesce(part[1], 'NEW."' || part[2] || '"::text'), ' || ' ORDER BY place)),
                array_remove(array_agg(replace(part[2], '""', '"')), NULL)
            INTO old_lock, new_lock, lock_columns
            FROM regexp_matches(kept_lock, $re$(E'(?:[^']|'')*')|OLD[.]"((?:[^"]|"")*)"::text$re$, 'g')
                WITH ORDINALITY AS parts (part, place);
        END IF;
    END IF;

    SELECT wanted INTO missing FROM unnest(lock_columns) AS wanted
    WHERE wanted <> fence AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = target AND attname = wanted);
    IF FOUND THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: column %I does not exist', target, missing),
            HINT = 'check the names in the braces of its lock, and declare it again';
    END IF;
    IF strpos(old_lock, format('OLD."%s"', replace(fence, '"', '""'))) > 0 THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: its lock is named by the fence', target),
            HINT = 'name the lock by columns that stay the same, such as the key';
    END IF;
    -- Triggers see such a column as null, so the declared lock would have no effect.
    SELECT attname INTO unreadable FROM pg_attribute WHERE attrelid = target AND attgenerated = 'v'
        AND strpos(old_lock, format('OLD."%s"', replace(attname, '"', '""'))) > 0;
    IF FOUND THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not fenced: triggers cannot read the virtual column %I', target, unreadable),
            HINT = 'make the column STORED, or name the lock by other columns';
    END IF;
END;
