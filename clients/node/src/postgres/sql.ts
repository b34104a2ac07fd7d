// Generated from the SQL files in crates/patterns/src, which explain the statements. Run ./fix after a change.
// biome-ignore-all format: generated

export const ADVANCE_AGAIN =
  "SELECT {schema}fencepost_advance_rows(CASE WHEN allowed_ms OPERATOR(pg_catalog.=) 0 THEN call " +
  "WHEN ((waited_ms OPERATOR(pg_catalog.+) wait_ms) OPERATOR(pg_catalog.>=) allowed_ms) IS NOT TRUE" +
  " THEN call WHEN pg_catalog.set_config('lock_timeout', greatest(least(wait_ms, allowed_ms), " +
  "1)::pg_catalog.text, true) IS NOT NULL THEN pg_catalog.jsonb_delete(call::pg_catalog.jsonb, " +
  "'wait_ms'::pg_catalog.text)::pg_catalog.text END) AS advanced FROM CAST($1 AS pg_catalog.text) " +
  "AS call, LATERAL ( SELECT pg_catalog.jsonb_object_field_text(call::pg_catalog.jsonb, " +
  "'wait_ms')::bigint AS wait_ms, pg_catalog.jsonb_object_field_text(call::pg_catalog.jsonb, " +
  "'waited_ms')::bigint AS waited_ms, (pg_catalog.date_part('epoch', " +
  "pg_catalog.current_setting('lock_timeout')::interval) OPERATOR(pg_catalog.*) 1000::float)::int " +
  "AS allowed_ms ) AS attempt";
export const ADVANCE_ROWS =
  "SELECT {schema}fencepost_advance_rows(CAST($1 AS pg_catalog.text)) AS advanced";
export const BEGIN_WORK =
  "SELECT {schema}fencepost_begin_work(CAST($1 AS pg_catalog.text)) AS transaction WHERE CASE WHEN " +
  "pg_catalog.current_setting('client_connection_check_interval', true) OPERATOR(pg_catalog.=) '0' " +
  "AND pg_catalog.strpos(pg_catalog.version(), 'linux') OPERATOR(pg_catalog.>) 0 THEN " +
  "pg_catalog.set_config('client_connection_check_interval', '499', true) IS NOT NULL ELSE true END";
export const CHECK_ROWS =
  "SELECT doubts FROM {schema}fencepost_check_rows(CAST($1 AS pg_catalog.text)) AS doubts WHERE " +
  "CASE WHEN pg_catalog.current_setting('client_connection_check_interval', true) " +
  "OPERATOR(pg_catalog.=) '499ms' THEN pg_catalog.set_config('client_connection_check_interval', " +
  "'0', true) IS NOT NULL ELSE true END";
export const LOCK_ANSWER =
  "SELECT CASE WHEN pg_catalog.current_setting('fencepost.keys', true) OPERATOR(pg_catalog.=) $1 " +
  "THEN pg_catalog.current_setting('fencepost.answer') WHEN " +
  "pg_catalog.current_setting('fencepost.keys', true) OPERATOR(pg_catalog.<>) '' THEN 'later' ELSE " +
  "'outside' END AS answer";
export const LOCK_ARGUMENTS =
  "SELECT pg_catalog.set_config('fencepost.wait', $1, true) AS wait, " +
  "pg_catalog.set_config('fencepost.keys', $2, true) AS keys, " +
  "pg_catalog.set_config('fencepost.answer', CASE WHEN pg_catalog.pg_is_in_recovery() THEN " +
  "'standby' WHEN pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) ANY " +
  "('{repeatable read,serializable}') THEN 'snapshot' ELSE 'later' END, true) AS answer";
export const LOCK_TRY =
  "SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN 'standby' WHEN " +
  "pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) ANY ('{repeatable " +
  "read,serializable}') THEN 'snapshot' WHEN pg_catalog.pg_try_advisory_xact_lock(CAST($1 AS " +
  "bigint)) THEN 'taken' ELSE 'later' END AS answer, pg_catalog.concat( " +
  "pg_catalog.pg_backend_pid(), ' ', pg_catalog.date_part('epoch', " +
  "pg_catalog.transaction_timestamp()) ) AS transaction";
export const LOCK_WAIT =
  "DO $$ DECLARE wanted  bigint; usual   pg_catalog.text; left_ms bigint; BEGIN IF " +
  "(pg_catalog.current_setting('fencepost.answer', true) OPERATOR(pg_catalog.=) 'later') IS NOT " +
  "TRUE THEN RETURN; END IF; FOREACH wanted IN ARRAY " +
  "CAST(pg_catalog.current_setting('fencepost.keys') AS bigint[]) LOOP CONTINUE WHEN " +
  "pg_catalog.pg_try_advisory_xact_lock(wanted); usual := " +
  "pg_catalog.current_setting('statement_timeout'); left_ms := pg_catalog.ceil(1000::float " +
  "OPERATOR(pg_catalog.*) pg_catalog.date_part('epoch', pg_catalog.statement_timestamp() " +
  "OPERATOR(pg_catalog.-) pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) least( " +
  "pg_catalog.current_setting('fencepost.wait')::interval, CASE WHEN usual OPERATOR(pg_catalog.<>) " +
  "'0' THEN usual::interval OPERATOR(pg_catalog./) 2::float END))); IF left_ms " +
  "OPERATOR(pg_catalog.<=) 0 THEN RAISE lock_not_available; END IF; usual := " +
  "pg_catalog.current_setting('lock_timeout'); PERFORM pg_catalog.set_config('lock_timeout', " +
  "left_ms::pg_catalog.text, true); PERFORM pg_catalog.pg_advisory_xact_lock(wanted); PERFORM " +
  "pg_catalog.set_config('lock_timeout', usual, true); END LOOP; usual := " +
  "pg_catalog.set_config('fencepost.answer', 'taken', true); EXCEPTION WHEN lock_not_available THEN" +
  " PERFORM pg_catalog.set_config('fencepost.answer', wanted::pg_catalog.text, true); END $$";
export const ONCE_CREATE =
  "DO $$ BEGIN CREATE TABLE {table} (key text PRIMARY KEY, fingerprint bytea, result bytea NOT " +
  "NULL, kept_until timestamptz NOT NULL); CREATE INDEX ON {table} (kept_until); IF " +
  "pg_catalog.to_regrole('anon') IS NOT NULL THEN REVOKE ALL ON {table} FROM anon; END IF; " +
  "EXCEPTION WHEN duplicate_table OR duplicate_object OR unique_violation THEN PERFORM " +
  "CAST('{table}' AS pg_catalog.regclass); WHEN insufficient_privilege THEN IF " +
  "pg_catalog.to_regclass('{table}') IS NULL THEN RAISE; END IF; END $$";
export const ONCE_CLEAN =
  "DO $$ DECLARE deadline pg_catalog.timestamptz := pg_catalog.clock_timestamp() " +
  "OPERATOR(pg_catalog.+) interval '50 ms'; fencepost_expired CURSOR FOR SELECT FROM {table} WHERE " +
  "kept_until OPERATOR(pg_catalog.<) pg_catalog.transaction_timestamp() ORDER BY kept_until LIMIT " +
  "3200 FOR UPDATE SKIP LOCKED; BEGIN IF pg_catalog.pg_try_advisory_xact_lock( " +
  "pg_catalog.hashtextextended('pruning', pg_catalog.int8um(CAST(CAST('{table}' AS " +
  "pg_catalog.regclass) AS bigint)))) THEN FOR expired IN fencepost_expired LOOP DELETE FROM " +
  "{table} WHERE CURRENT OF fencepost_expired; EXIT WHEN pg_catalog.clock_timestamp() " +
  "OPERATOR(pg_catalog.>) deadline; END LOOP; IF NOT FOUND THEN RAISE no_data_found; END IF; END " +
  "IF; EXCEPTION WHEN no_data_found OR serialization_failure THEN NULL; WHEN OTHERS OR " +
  "query_canceled THEN RAISE WARNING USING MESSAGE = pg_catalog.concat('expired keys stay in " +
  "{table} for now (', SQLERRM, ')'); END $$";
export const ONCE_KEEP =
  "INSERT INTO {table} AS stored (key, result, kept_until) VALUES (CAST($1 AS pg_catalog.text), " +
  "'fencepost has no result', '-infinity') ON CONFLICT (key) DO UPDATE SET result = " +
  "coalesce(CAST($2 AS pg_catalog.bytea), excluded.result), kept_until = " +
  "coalesce(pg_catalog.timestamptz_pl_interval(pg_catalog.clock_timestamp(), " +
  "pg_catalog.interval_mul('1 s', CAST($3 AS double precision))), 'infinity') WHERE stored.result " +
  "OPERATOR(pg_catalog.=) pg_catalog.byteacat('fencepost has no result', " +
  "pg_catalog.timestamptz_send(pg_catalog.transaction_timestamp())) RETURNING CASE WHEN kept_until " +
  "OPERATOR(pg_catalog.>) '-infinity' THEN pg_catalog.random() OPERATOR(pg_catalog.<) " +
  "CAST('0.03125' AS double precision) END AS should_clean";
export const ONCE_LOOK_UP =
  "SELECT CASE WHEN stored.result OPERATOR(pg_catalog.=) pg_catalog.byteacat('fencepost has no " +
  "result', pg_catalog.timestamptz_send(pg_catalog.transaction_timestamp())) THEN 'nested' WHEN " +
  "given.fingerprint IS NOT NULL AND (stored.fingerprint OPERATOR(pg_catalog.=) given.fingerprint) " +
  "IS NOT TRUE THEN 'other_payload' WHEN pg_catalog.substr(stored.result, 1, 23) " +
  "OPERATOR(pg_catalog.=) 'fencepost has no result' THEN 'not_kept' ELSE 'repeated' END AS answer, " +
  "stored.result, pg_catalog.set_config('fencepost.has_repeats', 'on', true) AS has_repeats FROM ( " +
  "SELECT CAST($1 AS pg_catalog.text) COLLATE pg_catalog.\"default\" AS key, CAST($2 AS " +
  "pg_catalog.bytea) AS fingerprint ) AS given, {table} AS stored, pg_catalog.generate_series(1, " +
  "(SELECT 1)) WHERE stored.key OPERATOR(pg_catalog.>=) given.key AND stored.key " +
  "OPERATOR(pg_catalog.<=) given.key AND (stored.kept_until OPERATOR(pg_catalog.>) " +
  "pg_catalog.clock_timestamp() OR stored.result OPERATOR(pg_catalog.=) " +
  "pg_catalog.byteacat('fencepost has no result', " +
  "pg_catalog.timestamptz_send(pg_catalog.transaction_timestamp()))) ORDER BY stored.key LIMIT 1";
export const ONCE_MISSING_INDEX =
  "SELECT 'the table {table} has no index on kept_until, so each removal of expired keys reads all " +
  "of it; run this outside a ' OPERATOR(pg_catalog.||) 'transaction: CREATE INDEX CONCURRENTLY ON " +
  "{table} (kept_until)' AS warning WHERE NOT EXISTS ( SELECT FROM pg_catalog.pg_index, " +
  "pg_catalog.pg_attribute WHERE indrelid OPERATOR(pg_catalog.=) CAST('{table}' AS " +
  "pg_catalog.regclass) AND indisvalid AND attrelid OPERATOR(pg_catalog.=) indrelid AND attnum " +
  "OPERATOR(pg_catalog.=) indkey[0] AND attname OPERATOR(pg_catalog.=) 'kept_until' )";
export const ONCE_REPLACE =
  "WITH wanted AS ( SELECT *, pg_catalog.hashtextextended(key, CAST(CAST('{table}' AS " +
  "pg_catalog.regclass) AS bigint)) AS lock FROM (SELECT CAST($1 AS pg_catalog.text) AS key, " +
  "CAST($2 AS pg_catalog.bytea) AS fingerprint, " +
  "coalesce(pg_catalog.timestamptz_pl_interval(pg_catalog.clock_timestamp(), " +
  "pg_catalog.interval_mul('1 s', CAST($3 AS double precision))), 'infinity') AS kept_until) AS " +
  "given ), reserved AS ( INSERT INTO {table} AS stored (key, fingerprint, result, kept_until) " +
  "SELECT key, fingerprint, pg_catalog.byteacat('fencepost has no result', " +
  "pg_catalog.timestamptz_send(pg_catalog.transaction_timestamp())), kept_until FROM wanted WHERE " +
  "pg_catalog.pg_try_advisory_xact_lock(lock) ON CONFLICT (key) DO UPDATE SET fingerprint = " +
  "excluded.fingerprint, result = excluded.result, kept_until = excluded.kept_until WHERE " +
  "stored.kept_until OPERATOR(pg_catalog.<=) pg_catalog.clock_timestamp() RETURNING true ) SELECT " +
  "EXISTS (SELECT FROM reserved) AS is_ours, CASE WHEN " +
  "pg_catalog.starts_with(pg_catalog.current_setting('transaction_isolation'), 'read') THEN " +
  "CAST(lock AS pg_catalog.text) END AS wait_for FROM wanted";
export const ONCE_RESERVE =
  "INSERT INTO {table} (key, fingerprint, result, kept_until) SELECT key, fingerprint, " +
  "pg_catalog.byteacat('fencepost has no result', " +
  "pg_catalog.timestamptz_send(pg_catalog.transaction_timestamp())), kept_until FROM (SELECT " +
  "CAST($1 AS pg_catalog.text) AS key, CAST($2 AS pg_catalog.bytea) AS fingerprint, " +
  "coalesce(pg_catalog.timestamptz_pl_interval(pg_catalog.clock_timestamp(), " +
  "pg_catalog.interval_mul('1 s', CAST($3 AS double precision))), 'infinity') AS kept_until) AS " +
  "given WHERE CASE WHEN pg_catalog.current_setting('fencepost.has_repeats', true) " +
  "OPERATOR(pg_catalog.=) 'on' THEN false ELSE " +
  "pg_catalog.pg_try_advisory_xact_lock(pg_catalog.hashtextextended(key, CAST(CAST('{table}' AS " +
  "pg_catalog.regclass) AS bigint))) END ON CONFLICT (key) DO NOTHING RETURNING true AS is_ours";
export const IS_OUTSIDE =
  "SELECT pg_catalog.statement_timestamp() OPERATOR(pg_catalog.=) " +
  "pg_catalog.transaction_timestamp() AS is_outside";
