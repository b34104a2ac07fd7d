-- Warns of each reason why the triggers cannot protect this table completely.
DECLARE
    warning pg_catalog.text;
BEGIN
    FOR warning IN
{warnings}    LOOP
        RAISE WARNING '%: %', target, warning;
    END LOOP;
END;
