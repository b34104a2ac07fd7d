// Generated from crates/patterns/src/fenced/postgres, whose files explain the statements. Run ./fix after a change.
// biome-ignore-all format: generated

export const ADVANCE_ROWS =
  "SELECT {schema}fencepost_advance_rows(CAST($1 AS pg_catalog.text)) AS advanced";
export const BEGIN_WORK =
  "SELECT {schema}fencepost_begin_work(CAST($1 AS pg_catalog.text)) AS transaction";
export const CHECK_ROWS =
  "SELECT {schema}fencepost_check_rows(CAST($1 AS pg_catalog.text)) AS doubts";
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
export const IS_OUTSIDE =
  "SELECT pg_catalog.statement_timestamp() OPERATOR(pg_catalog.=) " +
  "pg_catalog.transaction_timestamp() AS is_outside";
