-- Removes the triggers of a strict table, their function and its records. The column stays.
-- It sets the search_path as strict_table.sql does.
DECLARE
    usual_path pg_catalog.text := pg_catalog.current_setting('search_path');
    target     pg_catalog.regclass := pg_catalog.to_regclass({table});
    tombstones pg_catalog.text;
BEGIN
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    SELECT format('%s.%I', pronamespace::regnamespace, proname) INTO tombstones
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
    WHERE tgrelid = target AND tgname IN ('fencepost_before', 'fencepost_after');
    IF FOUND THEN
        EXECUTE format('DROP FUNCTION %1$s() CASCADE; DROP TABLE IF EXISTS %1$s, %2$s',
            tombstones, regexp_replace(tombstones, '(\."?fencepost_)deleted_', '\1former_'));
    END IF;
    PERFORM set_config('search_path', usual_path, true);
END
