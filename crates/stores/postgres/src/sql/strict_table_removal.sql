-- Removes the triggers of a strict table, their function and its records. The column stays.
-- It sets the search_path as strict_table.sql does.
DECLARE
    usual_path pg_catalog.text := pg_catalog.current_setting('search_path');
    target     pg_catalog.regclass := pg_catalog.to_regclass({table});
    tombstones pg_catalog.text;
    parent     pg_catalog.record;
    users      pg_catalog.record;
BEGIN
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    -- A detached partition has only the last of these triggers.
    SELECT format('%s.%I', pronamespace::regnamespace, proname) INTO tombstones
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
    WHERE tgrelid = target AND tgname IN ('fencepost_before', 'fencepost_after', 'fencepost_truncate') ORDER BY tgname;

{parent}    IF parent.shares_checks THEN
        RAISE invalid_table_definition USING MESSAGE = format('%s stays strict: it is part of %s', target, parent.name),
            HINT = format('you can drop or detach it as it is; to remove the checks of the whole table, name %s', parent.name);
    END IF;

    -- A former partition or child still uses its parent's function, which must stay while another table's rows need it.
    WITH RECURSIVE family (id) AS (
        SELECT target::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
    )
    SELECT bool_or(id IS NULL AND tgname <> 'fencepost_truncate') AS has_others,
        string_agg(format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass), ';') FILTER (WHERE id IS NOT NULL) AS drops
    INTO users FROM pg_trigger LEFT JOIN family ON id = tgrelid WHERE tgfoid = to_regprocedure(tombstones || '()');

    IF users.has_others THEN
        EXECUTE users.drops;
    ELSIF tombstones IS NOT NULL THEN
        EXECUTE format('DROP FUNCTION %1$s() CASCADE; DROP TABLE IF EXISTS %1$s, %2$s',
            tombstones, regexp_replace(tombstones, '(\."?fencepost_)deleted_', '\1former_'));
    END IF;
    PERFORM set_config('search_path', usual_path, true);
END
