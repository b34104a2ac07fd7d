-- Attaches the trigger function to the table, and to its partitions and children.
DECLARE
    member pg_catalog.record;
BEGIN
    -- Partitions inherit row triggers but no statement triggers. Other child tables inherit neither.
    FOR member IN
        SELECT oid::regclass AS id, relispartition AS inherits FROM pg_class WHERE oid = ANY (relatives.family)
    LOOP
        EXECUTE format('
            DROP TRIGGER IF EXISTS fencepost_truncate ON %1$s;
            CREATE TRIGGER fencepost_truncate BEFORE TRUNCATE ON %1$s EXECUTE FUNCTION %2$s()', member.id, tombstones);
        CONTINUE WHEN member.inherits;
        EXECUTE format('
            DROP TRIGGER IF EXISTS fencepost_refuse_stale_fence ON %1$s;
            DROP TRIGGER IF EXISTS fencepost_before ON %1$s;
            DROP TRIGGER IF EXISTS fencepost_after ON %1$s;
            CREATE TRIGGER fencepost_before BEFORE %3$s ON %1$s FOR EACH ROW EXECUTE FUNCTION %2$s();
            CREATE TRIGGER fencepost_after AFTER %3$s ON %1$s FOR EACH ROW EXECUTE FUNCTION %2$s()',
            member.id, tombstones, 'INSERT OR UPDATE OR DELETE');
    END LOOP;

    -- PostgreSQL evaluates the condition directly after it has inserted the row. The name makes this trigger run first.
    IF checks.moves IS NOT NULL THEN
        EXECUTE format($create$
            DROP TRIGGER IF EXISTS fencepost_a_move ON %1$s;
            CREATE TRIGGER fencepost_a_move AFTER INSERT ON %1$s FOR EACH ROW
            WHEN (current_setting(%3$L || pg_trigger_depth() + 1, true) = 'arriving')
            EXECUTE FUNCTION %2$s('move')
        $create$, target, tombstones, checks.moves);
    END IF;
END;
