-- Fills in strict_trigger.sql for this table, and sets `checks` to:
--     source      the source of the trigger function
--     moves       the start of the names of the settings that follow a row to another partition; null without partitions
--     pins_text   whether the function needs fixed settings. The text of a time or of bytes depends on the session's, but
--                 a row must have one lock for all writers. Each setting costs time in each call, so other tables get none.
DECLARE
    template pg_catalog.text := $template$
{trigger}    $template$;
    moves    pg_catalog.text;
    blanks   pg_catalog.jsonb;
BEGIN
    SELECT format('fencepost.move_%s_', md5(tombstones)) INTO moves FROM pg_class WHERE oid = target AND relkind = 'p';

    -- The template has each of these names between two @. Its header lists them in this order.
    blanks := jsonb_build_object(
        'fence', quote_ident(fence),
        'tombstones', tombstones,
        'key_copies', key.copies,
        'old_key', key.old_values,
        'new_key', key.new_values,
        'former', former,
        'old_lock', old_lock,
        'new_lock', new_lock,
        'is_old_key', key.is_old,
        'is_origin_key', key.is_origin,
        'moves', quote_nullable(moves));

    -- Every second piece is a name. Unlike a series of replacements, this leaves an @ in the user's own names alone.
    SELECT string_agg(CASE WHEN place % 2 = 0 THEN blanks ->> piece ELSE piece END, '' ORDER BY place) AS source,
        moves AS moves,
        EXISTS (
            SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
            WHERE attrelid = target AND typcategory IN ('D', 'T', 'U') AND typname <> 'uuid'
                AND strpos(old_lock, format('OLD."%s"', replace(attname, '"', '""'))) > 0
        ) AS pins_text
    INTO checks FROM unnest(string_to_array(template, '@')) WITH ORDINALITY AS pieces (piece, place);
END;
