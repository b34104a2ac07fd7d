-- Takes the advisory locks of `lock_arguments.sql` until the transaction ends, all or none. `lock_answer.sql` tells which.
--
-- It gives up after half of statement_timeout, which would abort the transaction, so the client repeats all three
-- statements while its own wait lasts. The exception rolls the block back. That frees the earlier keys and one that was
-- granted at the last moment, and restores lock_timeout, while the transaction goes on. Rejected: a savepoint, which
-- needs another request, and logs each timeout as an error.
DO $$
DECLARE
    wanted  bigint;
    usual   pg_catalog.text;
    left_ms bigint;
BEGIN
    -- After a refusal, and outside a transaction, there is nothing to take.
    IF (pg_catalog.current_setting('fencepost.answer', true) OPERATOR(pg_catalog.=) 'later') IS NOT TRUE THEN
        RETURN;
    END IF;
    -- PL/pgSQL plans an expression at its first use, so keep all that a free lock does not need below CONTINUE.
    FOREACH wanted IN ARRAY CAST(pg_catalog.current_setting('fencepost.keys') AS bigint[]) LOOP
        CONTINUE WHEN pg_catalog.pg_try_advisory_xact_lock(wanted);
        usual := pg_catalog.current_setting('statement_timeout');
        left_ms := pg_catalog.ceil(1000::float OPERATOR(pg_catalog.*) pg_catalog.date_part('epoch',
            pg_catalog.statement_timestamp() OPERATOR(pg_catalog.-) pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) least(
                pg_catalog.current_setting('fencepost.wait')::interval,
                CASE WHEN usual OPERATOR(pg_catalog.<>) '0' THEN usual::interval OPERATOR(pg_catalog./) 2::float END)));
        IF left_ms OPERATOR(pg_catalog.<=) 0 THEN
            RAISE lock_not_available;
        END IF;
        usual := pg_catalog.current_setting('lock_timeout');
        PERFORM pg_catalog.set_config('lock_timeout', left_ms::pg_catalog.text, true);
        PERFORM pg_catalog.pg_advisory_xact_lock(wanted);
        PERFORM pg_catalog.set_config('lock_timeout', usual, true);
    END LOOP;
    usual := pg_catalog.set_config('fencepost.answer', 'taken', true);
EXCEPTION WHEN lock_not_available THEN
    PERFORM pg_catalog.set_config('fencepost.answer', wanted::pg_catalog.text, true);
END $$
