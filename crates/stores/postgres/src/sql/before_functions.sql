-- Notes which functions exist before the upgrade, and whether the database needs stand-ins (see `stand_ins.sql`).

DO $$
DECLARE
    ours pg_catalog.oid := (
        SELECT relnamespace FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.=) 'fencepost.locks'::pg_catalog.regclass
    );
BEGIN
    PERFORM pg_catalog.set_config('fencepost_upgrade.functions', pg_catalog.array_agg(oid)::pg_catalog.text, false),
        -- It has stand-ins already, or the functions of 0.1.3, or those of an earlier release, which have no stamp.
        -- Neither 0.1.2 nor 0.1.3 can have used tables of version 1.
        pg_catalog.set_config('fencepost_upgrade.needs_stand_ins', coalesce(pg_catalog.bool_or(CASE
            WHEN proname OPERATOR(pg_catalog.=) 'is_unused' THEN pg_catalog.starts_with(prosrc, '--')
            WHEN proname OPERATOR(pg_catalog.=) 'find_epoch'
                THEN prosrc OPERATOR(pg_catalog.!~) 'Functions of release (?!0[.]1[.]3 )'
                    AND (SELECT version FROM fencepost.state) OPERATOR(pg_catalog.>) 1
        END), false)::pg_catalog.text, false)
    FROM pg_catalog.pg_proc WHERE pronamespace OPERATOR(pg_catalog.=) ours;
END $$;
