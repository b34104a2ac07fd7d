-- The source of fencepost_describe_rows, which finds the table of a named row, and says what the caller can do with it.
--
-- $1  the named row
-- $2  the caller's search_path
--
-- It returns a JSON object:
--     relation             the table's oid
--     may_be_strict        false if the catalog shows that it is not. For a view or a parent, only an update can tell.
--     shows_writer         whether the caller can read xmin. A view or a column grant hides it.
--     is_lockable          false for a view that groups or unites rows
--     can_trust_returning  false if a user's trigger or rule can skip a row, or change it again
DECLARE
    entry        ALIAS FOR $1;
    callers_path ALIAS FOR $2;
    quoted   text := CASE WHEN entry ? 'schema' THEN concat_ws('.', quote_ident(entry ->> 'schema'), quote_ident(entry ->> 'table'))
        ELSE '"' || regexp_replace(replace(entry ->> 'table', '"', '""'), '[.]', '"."') || '"' END;
    relation oid;
    is_view  boolean;
    shape    jsonb;
    unused   text; -- an assignment is several times faster than PERFORM
BEGIN
    unused := set_config('search_path', callers_path, true);
    relation := pg_catalog.to_regclass(quoted);
    unused := pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);

    SELECT relkind = 'v', jsonb_build_object(
        'relation', oid,
        -- The triggers of 0.1.2 ignore the names of locks. All later ones turn the JIT compiler off.
        'may_be_strict', relkind <> 'r' OR relhassubclass OR EXISTS (
            SELECT FROM pg_trigger WHERE tgrelid = relation AND tgname = 'fencepost_before'
                AND (SELECT 'jit=off' = ANY (proconfig) FROM pg_proc WHERE pg_proc.oid = tgfoid)),
        'shows_writer', relkind IN ('r', 'p') AND has_table_privilege(oid, 'SELECT'),
        'is_lockable', true,
        -- In tgtype, 16 stands for UPDATE.
        'can_trust_returning', relkind = 'r' AND NOT (relhasrules OR relhassubclass) AND NOT EXISTS (
            SELECT FROM pg_trigger WHERE tgrelid = relation AND tgtype & 16 = 16 AND NOT tgisinternal
                AND tgname NOT IN ('fencepost_before', 'fencepost_after')))
    INTO is_view, shape FROM pg_class WHERE oid = relation;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'the table % does not exist', entry ->> 'table'
            USING ERRCODE = 'FP015', CONSTRAINT = 'fencepost_invalid',
            HINT = 'name the table as the database spells it, and not as your ORM does; if it needs a search_path, '
                'set that in the setup of the call';
    END IF;

    IF is_view THEN
        BEGIN
            EXECUTE format('SELECT FROM %s LIMIT 0 FOR NO KEY UPDATE', relation::regclass);
        EXCEPTION WHEN feature_not_supported OR insufficient_privilege THEN
            shape := shape || '{"is_lockable": false}';
        END;
    END IF;
    RETURN shape;
END
