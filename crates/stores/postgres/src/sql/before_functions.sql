-- Notes which functions exist before the upgrade, so that `after_functions.sql` can find the new ones.

DO $$
DECLARE
    ours pg_catalog.oid := (
        SELECT relnamespace FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.=) 'fencepost.locks'::pg_catalog.regclass
    );
BEGIN
    PERFORM pg_catalog.set_config('fencepost_upgrade.functions', pg_catalog.array_agg(oid)::pg_catalog.text, false)
    FROM pg_catalog.pg_proc WHERE pronamespace OPERATOR(pg_catalog.=) ours;
END $$;
