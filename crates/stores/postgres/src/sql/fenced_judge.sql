-- The source of fencepost_judge_rows, which asks the table about rows that may not be ours. Only its triggers know whose
-- fence a row has, and which lock a new row belongs to, so this tries an update, and passes their rejection on.
--
-- $1  an entry of `advanced`, as fenced_advance.sql describes it
-- $2  the fences of all the call's leases
-- $3  whether the update stays; otherwise it is undone
-- $4  the caller's search_path
--
-- It returns whether the table has accepted the update. A user's trigger that runs before ours can skip or forbid it,
-- and the table then gives no verdict.
DECLARE
    entry        ALIAS FOR $1;
    fences       ALIAS FOR $2;
    keeps_update ALIAS FOR $3;
    callers_path ALIAS FOR $4;
    is_accepted boolean := false;
BEGIN
    PERFORM set_config('fencepost.advancing', pg_trigger_depth()::text, true);
    PERFORM FROM @schema@.fencepost_visit_rows(entry, 'touch', NULL, callers_path);
    PERFORM set_config('fencepost.advancing', '', true);
    is_accepted := NOT EXISTS (
        SELECT FROM @schema@.fencepost_visit_rows(entry, 'read', NULL, callers_path) WHERE fence <> ALL (fences));
    IF NOT keeps_update THEN
        RAISE 'undo the update';
    END IF;
    RETURN is_accepted;
EXCEPTION
    WHEN SQLSTATE 'FP002' OR SQLSTATE 'FP011' OR transaction_rollback THEN
        RAISE;
    WHEN OTHERS THEN
        RETURN is_accepted;
END
