// Generated from crates/patterns/src/fenced/postgres, whose files explain the statements. Run ./fix after a change.
package fencepost;

final class Sql {
    static final String ALLOW_COMMIT =
            "CLOSE fencepost_no_commit";
    static final String DECLARE =
            "SELECT pg_catalog.set_config('fencepost.fence', pg_catalog.concat(pg_catalog.txid_current(), "
            + "CAST(? AS pg_catalog.text)), true) AS fences, pg_catalog.txid_current() AS transaction";
    static final String FORBID_COMMIT =
            "DECLARE fencepost_no_commit CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('leave the "
            + "commit to `fenced`')";
    static final String LOCK_ANSWER =
            "SELECT pg_catalog.current_setting('fencepost.answer', true) AS answer";
    static final String LOCK_ARGUMENTS =
            "SELECT pg_catalog.set_config('fencepost.wait', ?, true) AS wait, "
            + "pg_catalog.set_config('fencepost.keys', CASE WHEN pg_catalog.set_config('fencepost.answer', CASE"
            + " WHEN pg_catalog.statement_timestamp() OPERATOR(pg_catalog.=) pg_catalog.transaction_timestamp()"
            + " THEN 'outside' WHEN pg_catalog.pg_is_in_recovery() THEN 'standby' WHEN "
            + "pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) ANY ('{repeatable "
            + "read,serializable}') THEN 'snapshot' ELSE 'taken' END, true) OPERATOR(pg_catalog.=) 'taken' THEN"
            + " ? ELSE '' END, true) AS keys";
    static final String LOCK_TRY =
            "SELECT CASE WHEN pg_catalog.statement_timestamp() OPERATOR(pg_catalog.=) "
            + "pg_catalog.transaction_timestamp() THEN 'outside' WHEN pg_catalog.pg_is_in_recovery() THEN "
            + "'standby' WHEN pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) ANY "
            + "('{repeatable read,serializable}') THEN 'snapshot' WHEN "
            + "pg_catalog.pg_try_advisory_xact_lock(CAST(? AS bigint)) THEN 'taken' ELSE 'later' END AS answer";
    static final String LOCK_WAIT =
            "DO $$ DECLARE keys    pg_catalog.text := pg_catalog.current_setting('fencepost.keys', true); "
            + "wanted  bigint; usual   pg_catalog.text; left_ms bigint; BEGIN FOREACH wanted IN ARRAY CAST(CASE"
            + " WHEN keys OPERATOR(pg_catalog.<>) '' THEN keys ELSE '{}' END AS bigint[]) LOOP CONTINUE WHEN "
            + "pg_catalog.pg_try_advisory_xact_lock(wanted); usual := "
            + "pg_catalog.current_setting('statement_timeout'); left_ms := pg_catalog.ceil(1000::float "
            + "OPERATOR(pg_catalog.*) pg_catalog.date_part('epoch', pg_catalog.statement_timestamp() "
            + "OPERATOR(pg_catalog.-) pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) least( "
            + "pg_catalog.current_setting('fencepost.wait')::interval, CASE WHEN usual OPERATOR(pg_catalog.<>) "
            + "'0' THEN usual::interval OPERATOR(pg_catalog./) 2::float END))); IF left_ms "
            + "OPERATOR(pg_catalog.<=) 0 THEN RAISE lock_not_available; END IF; usual := "
            + "pg_catalog.current_setting('lock_timeout'); PERFORM pg_catalog.set_config('lock_timeout', "
            + "left_ms::pg_catalog.text, true); PERFORM pg_catalog.pg_advisory_xact_lock(wanted); PERFORM "
            + "pg_catalog.set_config('lock_timeout', usual, true); END LOOP; EXCEPTION WHEN lock_not_available "
            + "THEN PERFORM pg_catalog.set_config('fencepost.answer', wanted::pg_catalog.text, true); END $$";
    static final String PREPARE =
            "SELECT touch, shows_writer, CASE WHEN is_plain AND NOT EXISTS ( SELECT FROM "
            + "pg_catalog.pg_trigger WHERE tgrelid OPERATOR(pg_catalog.=) relation AND (tgtype "
            + "OPERATOR(pg_catalog.&) '18') OPERATOR(pg_catalog.=) 16 AND NOT tgisinternal AND tgname "
            + "OPERATOR(pg_catalog.<>) 'fencepost_after' ) THEN pg_catalog.concat(touch, ' RETURNING ', "
            + "columns, '0::bigint AS is_own') ELSE touch END AS advance, pg_catalog.concat('SELECT ', columns,"
            + " CASE WHEN shows_writer THEN pg_catalog.format( 'CASE WHEN "
            + "pg_catalog.strpos(pg_catalog.concat(pg_catalog.current_setting(''fencepost.fence''), E''\\n''), "
            + "pg_catalog.concat(E''\\t'', %I, E''\\n'')) OPERATOR(pg_catalog.=) 0 THEN 0 WHEN "
            + "pg_catalog.txid_status(pg_catalog.txid_current() OPERATOR(pg_catalog.-) pg_catalog.age(xmin)) "
            + "OPERATOR(pg_catalog.=) ''in progress'' THEN 1 ELSE 0 END', given.column) ELSE '0' END, '::bigint"
            + " AS is_own FROM ', named.target, ' WHERE ', condition, ' LIMIT 2 FOR NO KEY UPDATE') AS read, "
            + "relation, is_plain, pg_catalog.txid_current() AS transaction, "
            + "pg_catalog.set_config('fencepost.fence', pg_catalog.concat(pg_catalog.txid_current(), "
            + "declaration), true) AS fences, CASE WHEN wait IS NOT NULL THEN "
            + "pg_catalog.set_config('lock_timeout', wait, true) END AS wait, CASE WHEN work IS NOT NULL THEN "
            + "pg_catalog.set_config('fencepost.work', work, false) END AS work FROM "
            + "pg_catalog.json_to_record(CAST(CAST(? AS pg_catalog.text) AS pg_catalog.json)) AS given ( "
            + "declaration pg_catalog.text, \"table\" pg_catalog.text, target pg_catalog.text, \"column\" "
            + "pg_catalog.text, key pg_catalog.text[], marker pg_catalog.text, wait pg_catalog.text, work "
            + "pg_catalog.text ) CROSS JOIN coalesce(given.target, pg_catalog.concat( '\"', "
            + "pg_catalog.regexp_replace(pg_catalog.replace(given.table, '\"', '\"\"'), '[.]', '\".\"'), '\"' )) AS "
            + "named (target) LEFT JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) "
            + "pg_catalog.to_regclass(named.target), LATERAL ( SELECT c.oid AS relation, (relkind "
            + "OPERATOR(pg_catalog.=) ANY ('{r,p}') AND pg_catalog.has_table_privilege(c.oid, 'SELECT')) IS "
            + "TRUE AS shows_writer, (relkind OPERATOR(pg_catalog.=) 'r' AND NOT (relhasrules OR "
            + "relhassubclass)) IS TRUE AS is_plain ) AS shape, LATERAL ( SELECT pg_catalog.string_agg( "
            + "pg_catalog.format('%I = %s', name, pg_catalog.format(marker, place)), ' AND ' ORDER BY place) AS"
            + " condition FROM pg_catalog.unnest(key) WITH ORDINALITY AS part (name, place) ) AS keyed, LATERAL"
            + " ( SELECT pg_catalog.format('UPDATE %s SET %2$I = %2$I WHERE %s', named.target, given.column, "
            + "condition) AS touch, pg_catalog.format('coalesce(%I, 0)::bigint AS fence, %s::bigint AS version,"
            + " ', given.column, CASE WHEN shows_writer THEN 'xmin::pg_catalog.text' ELSE 'NULL' END) AS "
            + "columns ) AS parts";

    private Sql() {}
}
