-- Whether the second half of strict_table.sql would change nothing. It reads only the catalog.
EXISTS (
    SELECT FROM pg_attribute WHERE attrelid = target AND attname = fence AND atttypid = 'bigint'::regtype AND attgenerated = ''
)
AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(tombstones) AND attname = 'lock')
AND to_regclass(former) IS NOT NULL
AND routines IS NULL
AND EXISTS (
    SELECT FROM pg_proc AS f JOIN pg_class AS t ON t.oid = target
    WHERE f.oid = to_regprocedure(tombstones || '()') AND CASE
        -- A newer release's function is good enough if it has the column and the declared lock that the caller asks for.
        WHEN starts_with(prosrc, '-- Revision ')
        THEN strpos(prosrc, format('seen := OLD.%I;', fence)) > 0 AND strpos(prosrc, format('declared := %s;', old_lock)) > 0
        ELSE prosrc = checks.source AND prosecdef
            AND proconfig[1:3] = ARRAY['search_path=pg_catalog, pg_temp', 'enable_seqscan=off', 'jit=off']
            AND cardinality(proconfig) = CASE WHEN checks.pins_text THEN 7 ELSE 3 END
            AND has_function_privilege(relowner, f.oid, 'EXECUTE') AND NOT has_function_privilege('public', f.oid, 'EXECUTE')
    END
)
-- The table, its partitions and its children have all their triggers, enabled, and not the weaker one of old releases.
AND NOT EXISTS (
    WITH RECURSIVE family (id) AS (
        SELECT target::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = id
    )
    SELECT FROM family JOIN pg_class ON pg_class.oid = id, (VALUES
        -- The bits of tgtype: 1 for each row, 2 before, 4 insert, 8 delete, 16 update, 32 truncate.
        ('fencepost_truncate', 34, false), ('fencepost_before', 31, false), ('fencepost_after', 29, false),
        ('fencepost_a_move', 5, true)
    ) AS wanted (trigger_name, trigger_type, is_for_moves)
    WHERE (checks.moves IS NOT NULL OR NOT is_for_moves) AND NOT EXISTS (
        SELECT FROM pg_trigger
        WHERE tgrelid = id AND tgname = trigger_name AND tgtype = trigger_type AND tgenabled IN ('O', 'A')
            AND tgfoid = to_regprocedure(tombstones || '()') AND tgattr::text = ''
            AND (tgqual IS NOT NULL) = is_for_moves AND (tgnargs > 0) = is_for_moves
    ) OR (id = target OR NOT relispartition) AND EXISTS (
        SELECT FROM pg_trigger WHERE tgrelid = id AND tgname = 'fencepost_refuse_stale_fence'
    )
)
