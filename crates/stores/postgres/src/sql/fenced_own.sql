-- The source of fencepost_own_rows, which prepares a check that runs during the commit. That check cannot ask the store
-- why a row is gone. But this function is STABLE, so it has the snapshot of the guard's cursor. That still shows the rows
-- which this transaction has deleted since, with our transaction as their xmax.
--
-- $1  what fenced_advance.sql has returned
-- $2  the caller's search_path
--
-- It returns the call for fenced_check.sql, in which each entry has the keys of such rows in `own_keys`.
DECLARE
    callers_path ALIAS FOR $2;
    call jsonb := $1::jsonb || '{"on_commit": "allow", "can_ask_store": false}';
BEGIN
    RETURN (
        SELECT call || jsonb_build_object('advanced', jsonb_agg(entry || jsonb_build_object('own_keys', ARRAY(
            SELECT key FROM @schema@.fencepost_read_rows(entry, 'read', ARRAY(SELECT jsonb_object_keys(entry -> 'key')), callers_path)
            WHERE age(locker) = 0))))
        FROM jsonb_array_elements(call -> 'advanced') AS entry);
END
