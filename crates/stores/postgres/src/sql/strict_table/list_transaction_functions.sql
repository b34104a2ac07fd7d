-- Adds to `routines` the statements that create the functions of fenced transactions, where those are missing or out of
-- date. The files fenced_*.sql have their sources, in which @schema@ stands for their schema.
--
-- They run with the caller's permissions, so everybody may call them. Their last parameter is the caller's search_path, which
-- they need for the user's tables, and could not read once their own applies. The parameters have no names, because
-- PostgREST would then offer the functions to the users of a web application.
SELECT routines || array_agg(format(
    'CREATE OR REPLACE FUNCTION %1$s(%2$s, text DEFAULT current_setting(''search_path'')) RETURNS %3$s LANGUAGE plpgsql %4$s '
    'SET search_path = pg_catalog, pg_temp AS %5$L; GRANT EXECUTE ON FUNCTION %1$s(%2$s, text) TO PUBLIC',
    routine, types, results, volatility, source))
INTO routines
FROM (
{schemas}    ) AS schemas (id)
CROSS JOIN (
    VALUES ('advance_rows', 'text', 'text', 'VOLATILE', $source$
{advance}$source$), ('begin_work', 'text', 'text', 'VOLATILE', $source$
{begin}$source$), ('check_rows', 'text', 'text', 'VOLATILE', $source$
{check}$source$), ('describe_rows', 'jsonb', 'jsonb', 'VOLATILE', $source$
{describe}$source$), ('judge_rows', 'jsonb, bigint[], boolean', 'boolean', 'VOLATILE', $source$
{judge}$source$), ('own_rows', 'text', 'text', 'STABLE', $source$
{own}$source$)
    UNION ALL
    -- With the usual estimate of 1,000 rows, the server would plan the callers' queries again for each call.
    SELECT name, 'jsonb, text, text[]', 'TABLE (fence bigint, writer xid, locker xid, key jsonb) ROWS 1', volatility, $source$
{rows}$source$ FROM (VALUES ('visit_rows', 'VOLATILE'), ('read_rows', 'STABLE')) AS twins (name, volatility)
) AS wanted (name, types, results, volatility, template)
CROSS JOIN format('%s.fencepost_%s', id::regnamespace, name) AS routine
CROSS JOIN replace(replace(template, '@schema@', id::regnamespace::text), '@schema_text@', quote_literal(id::regnamespace)) AS source
-- Unlike to_regprocedure, this needs no permission on the schema.
LEFT JOIN pg_proc AS f ON pronamespace = id AND proname = 'fencepost_' || name AND oidvectortypes(proargtypes) = types || ', text'
-- strict_warnings.sql reports the other schemas that stay without them.
WHERE (id = existing.home OR has_schema_privilege(id, 'CREATE') AND has_schema_privilege(id, 'USAGE'))
    AND (f.oid IS NULL OR pg_has_role(proowner, 'USAGE') AND NOT starts_with(prosrc, '-- Revision ')
        AND (prosrc, proconfig, prosecdef) IS DISTINCT FROM (source, ARRAY['search_path=pg_catalog, pg_temp'], false));
