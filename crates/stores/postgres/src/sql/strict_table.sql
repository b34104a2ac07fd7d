-- Makes a table reject each write of a transaction that has set no fence, or an older one than the row has seen.
-- One atomic statement, which you can run again. It also upgrades a table of an earlier release.
--
-- A strict table has these parts:
--     a column              the newest fence of each row
--     two side tables       `tombstones` has the fences of deleted rows and the lock of each live row, and `former` has the
--                           fences of the locks that a row has left
--     a trigger function    strict_trigger.sql, filled in for this table. It has the same name as `tombstones`.
--     triggers              on the table, and on its partitions and children
--     shared functions      those that a writer calls, once in each schema
--
-- The first half works out from the catalog what these should be. If the table has them all, the script ends there, and
-- has taken no lock on the table. The second half locks the table and creates them. Each step is a file in strict_table/.
--
-- Only the table is looked up in the caller's search_path, since another role's function there could otherwise run as the
-- installer (see pinned.sql). The server resolves all declared types before the path is set, so those are qualified.
DECLARE
    usual_path pg_catalog.text := pg_catalog.current_setting('search_path');

    -- What the caller asks for.
    target     pg_catalog.regclass := pg_catalog.to_regclass({table});
    fence      pg_catalog.name := {column};
    old_lock   pg_catalog.text := {old_lock}; -- the declared lock, as an expression on OLD
    new_lock   pg_catalog.text := {new_lock}; -- the same on NEW

    -- What the steps hand on. The step that sets one describes it.
    tombstones pg_catalog.text;
    former     pg_catalog.text;
    existing   pg_catalog.record;
    key        pg_catalog.record;
    checks     pg_catalog.record;
    routines   pg_catalog.text[];
    relatives  pg_catalog.record;
BEGIN
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    IF target IS NULL THEN
        RAISE invalid_table_definition USING MESSAGE = format('there is no table %s', {table}),
            HINT = 'check its name, and its schema if that is not `public`';
    END IF;

    {find_names}
    {read_key}
    {check_declared_lock}
    {warn}
    {fill_trigger_function}
    {list_writer_functions}
    {list_transaction_functions}

    IF NOT ({is_up_to_date}) THEN
        {lock_table}
        {find_relatives}
        {refuse_conflicts}
        {create_side_tables}
        {create_functions}
        {create_triggers}
        {refuse_strangers}
    END IF;

    PERFORM set_config('search_path', usual_path, true); -- the caller's transaction may go on
END
