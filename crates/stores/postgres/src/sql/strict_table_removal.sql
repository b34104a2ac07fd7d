-- Removes the triggers of a strict table, and their function and records unless another table needs them. The column stays.
-- It refuses a partition or child of a strict table. It sets the search_path as strict_table.sql does.
DECLARE
    usual_path pg_catalog.text := pg_catalog.current_setting('search_path');
    target     pg_catalog.regclass := pg_catalog.to_regclass({table});
    tombstones pg_catalog.text;
    relatives  pg_catalog.record;
    installed  pg_catalog.record;
BEGIN
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    -- A detached partition has only fencepost_truncate, which comes last in this order.
    SELECT format('%s.%I', pronamespace::regnamespace, proname) INTO tombstones
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
    WHERE tgrelid = target AND tgname IN ('fencepost_before', 'fencepost_after', 'fencepost_truncate') ORDER BY tgname;
    IF FOUND THEN
        EXECUTE format('LOCK TABLE %s', target);
    END IF;

{relatives}
    IF relatives.covering_parent IS NOT NULL THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s stays strict: it is part of %s', target, relatives.covering_parent),
            HINT = format('you can drop it without this step, or detach it and run this again; to remove the checks of the '
                'whole table, run this on %s', relatives.covering_parent);
    END IF;

    SELECT bool_or(tgname <> 'fencepost_truncate') AS checks_rows,
        string_agg(format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass), ';') AS drop_triggers
    INTO installed FROM pg_trigger WHERE tgrelid = ANY (relatives.family) AND tgfoid = to_regprocedure(tombstones || '()');
    IF installed.checks_rows AND relatives.outsider IS NULL THEN
        EXECUTE format('DROP FUNCTION %1$s() CASCADE; DROP TABLE IF EXISTS %1$s, %2$s',
            tombstones, regexp_replace(tombstones, '([.]"?fencepost_)deleted_', E'\\1former_'));
    ELSIF installed.drop_triggers IS NOT NULL THEN
        EXECUTE installed.drop_triggers;
    END IF;
    PERFORM set_config('search_path', usual_path, true);
END
