-- Takes the place of `advance_rows.sql` after an attempt that has failed with FP017, and has the same arguments and result.
--
-- A client waits for a locked row in attempts of `wait_ms`, which replaces the user's lock_timeout. So that this setting
-- still ends the wait, the call now also says in `waited_ms` how long its earlier attempts took. The attempt that reaches
-- lock_timeout runs without `wait_ms`, and so fails with the server's own error, which no client repeats.
-- Rejected: this statement for the first attempt too, since it makes the advance of a free row 30% slower.
SELECT {schema}fencepost_advance_rows(CASE
    WHEN allowed_ms OPERATOR(pg_catalog.=) 0 THEN call
    WHEN ((waited_ms OPERATOR(pg_catalog.+) wait_ms) OPERATOR(pg_catalog.>=) allowed_ms) IS NOT TRUE THEN call
    WHEN pg_catalog.set_config('lock_timeout', greatest(least(wait_ms, allowed_ms), 1)::pg_catalog.text, true) IS NOT NULL
        THEN pg_catalog.jsonb_delete(call::pg_catalog.jsonb, 'wait_ms'::pg_catalog.text)::pg_catalog.text
END) AS advanced
FROM CAST($1 AS pg_catalog.text) AS call, LATERAL (
    SELECT pg_catalog.jsonb_object_field_text(call::pg_catalog.jsonb, 'wait_ms')::bigint AS wait_ms,
        pg_catalog.jsonb_object_field_text(call::pg_catalog.jsonb, 'waited_ms')::bigint AS waited_ms,
        (pg_catalog.date_part('epoch', pg_catalog.current_setting('lock_timeout')::interval)
            OPERATOR(pg_catalog.*) 1000::float)::int AS allowed_ms
) AS attempt
