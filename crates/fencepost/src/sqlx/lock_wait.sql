-- Takes advisory locks until the transaction ends, all or none. It waits for a short time only.
--
-- {refusal}  lock_refusal.sql
-- {keys}     the keys, in ascending order
-- {ms}       the longest wait, in milliseconds
--
-- Returns 'taken', a refusal, or the key that stayed busy. A DO block returns nothing, so a setting of ours carries the answer.
-- The exception rolls its block back. That frees the earlier keys, and restores lock_timeout.
DO $$
DECLARE
    answer   text := {refusal};
    usual    text := pg_catalog.current_setting('lock_timeout');
    wanted   bigint;
    deadline timestamptz;
    left_ms  bigint;
BEGIN
    IF answer IS NULL THEN
        BEGIN
            FOREACH wanted IN ARRAY '{{keys}}'::bigint[] LOOP
                CONTINUE WHEN pg_catalog.pg_try_advisory_xact_lock(wanted);
                -- Long enough for the server to find a deadlock, and too short for statement_timeout.
                deadline := pg_catalog.statement_timestamp() + least(
                    interval '{ms} ms',
                    pg_catalog.current_setting('deadlock_timeout')::interval + interval '1 s',
                    nullif(pg_catalog.current_setting('statement_timeout')::interval, '0') / 2::float8);
                left_ms := pg_catalog.date_part('epoch', deadline - pg_catalog.clock_timestamp()) * 1000::float8;
                IF left_ms < 1 THEN
                    RAISE lock_not_available;
                END IF;
                PERFORM pg_catalog.set_config('lock_timeout', left_ms::text, true);
                PERFORM pg_catalog.pg_advisory_xact_lock(wanted);
                PERFORM pg_catalog.set_config('lock_timeout', usual, true);
            END LOOP;
            answer := 'taken';
        EXCEPTION WHEN lock_not_available THEN
            answer := wanted;
        END;
    END IF;
    PERFORM pg_catalog.set_config('fencepost.transaction_lock', answer, true);
END $$;
SELECT pg_catalog.current_setting('fencepost.transaction_lock')
