-- Sets `key` to pieces of SQL for the primary key, and refuses a table without a usable one. With the key (id), they are:
--     names        id
--     old_values   OLD.id
--     new_values   NEW.id
--     copies       key_1, its column in the side tables
--     is_old       key_1 = OLD.id
--     is_origin    key_1 = origin.key_1
--
-- The trigger has a fixed search_path. There, a plain `=` would miss the operator of a type such as citext.
SELECT string_agg(format('%I', attname), ', ' ORDER BY place) AS names,
       string_agg(format('OLD.%I', attname), ', ' ORDER BY place) AS old_values,
       string_agg(format('NEW.%I', attname), ', ' ORDER BY place) AS new_values,
       string_agg(format('key_%s', place), ', ' ORDER BY place) AS copies,
       string_agg(format('key_%s %s OLD.%I', place, equals, attname), ' AND ' ORDER BY place) AS is_old,
       string_agg(format('key_%1$s %2$s origin.key_%1$s', place, equals), ' AND ' ORDER BY place) AS is_origin
INTO key
FROM pg_constraint JOIN pg_index ON indexrelid = conindid, unnest(conkey) WITH ORDINALITY AS part (number, place),
    pg_attribute, coalesce((
        SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname)
        FROM pg_opclass JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype) = (opcfamily, opcintype, opcintype)
        JOIN pg_operator ON pg_operator.oid = amopopr
        WHERE pg_opclass.oid = indclass[place - 1] AND amopstrategy = 3 -- equality in a B-tree
    ), '=') AS equals
WHERE conrelid = target AND contype = 'p' AND attrelid = target AND attnum = number;
IF key.names IS NULL THEN
    RAISE invalid_table_definition USING MESSAGE = format('%s is not fenced: it has no primary key', target),
        HINT = CASE WHEN EXISTS (SELECT FROM pg_inherits WHERE inhrelid = target) THEN 'fence its parent instead'
            WHEN (SELECT relkind FROM pg_class WHERE oid = target) = 'v' THEN 'fence the table below this view, which also covers its views'
            ELSE 'add one, so that the fence of a deleted row can be kept' END;
END IF;

-- Only a key WITHOUT OVERLAPS is an exclusion constraint too. strict_warnings.sql reports it for an existing table.
IF NOT existing.was_strict AND EXISTS (SELECT FROM pg_index WHERE indrelid = target AND indisprimary AND indisexclusion) THEN
    RAISE invalid_table_definition
        USING MESSAGE = format('%s is not fenced: its key is WITHOUT OVERLAPS, so a stale holder could insert a deleted row '
            'again with another period', target),
        HINT = 'use transaction locks for this table, or name a row of a strict table to which these rows belong';
END IF;
