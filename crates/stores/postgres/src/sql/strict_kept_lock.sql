        -- A step of strict_table.sql: reads the declared lock back from the source of the table's trigger function.
        -- There it is a list of strings and of columns, as `lock_of` in strict.rs writes it. Without one, nothing changes.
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
