-- Sets `tombstones` and `former` to the qualified names of the side tables, and `existing` to:
--     home           the table's schema
--     was_strict     whether the table has a trigger of a strict table
--     has_own_name   false if the side tables are named after another table, as they are after a rename
DECLARE
    own_name  pg_catalog.text;
    installed pg_catalog.text;
    namesake  pg_catalog.regclass;
BEGIN
    -- A name has at most 63 bytes.
    SELECT format('%s.%I', relnamespace::regnamespace,
        'fencepost_deleted_' || CASE WHEN octet_length(relname) > 45 THEN md5(relname) ELSE relname END)
    INTO own_name FROM pg_class WHERE oid = target;
    SELECT format('%s.%I', pronamespace::regnamespace, proname) INTO installed
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
    WHERE tgrelid = target AND tgname IN ('fencepost_before', 'fencepost_after');
    tombstones := coalesce(installed, own_name);
    former := regexp_replace(tombstones, '([.]"?fencepost_)deleted_', E'\\1former_');

    SELECT relnamespace::regnamespace AS home, installed IS NOT NULL AS was_strict, tombstones = own_name AS has_own_name
    INTO existing FROM pg_class WHERE oid = target;

    SELECT min(tgrelid) INTO namesake FROM pg_trigger WHERE tgfoid = to_regprocedure(tombstones || '()')
    HAVING bool_and(tgrelid <> target);
    IF FOUND THEN
        RAISE invalid_table_definition
            USING MESSAGE = format('%s is not fenced: %s, a renamed table or a former child, uses %s', target, namesake, tombstones),
            HINT = 'run `fencepost fence-table --strict --remove` on that table, and then fence both';
    END IF;
END;
