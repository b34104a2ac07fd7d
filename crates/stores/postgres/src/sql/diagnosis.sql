-- What `fencepost doctor` reads. Changes nothing. Returns one JSON object:
--
-- settings  the settings that matter for locks, as this session has them; times in milliseconds
-- standbys  servers that stream from this one and could be promoted: no subscribers, no backups, not Neon's storage
-- certain   those of them that a commit can wait for; if their state is hidden, as far as their names tell
-- hidden    those whose state this role may not see (pg_read_all_stats)
-- absent    the slots of standbys that are not connected
-- awaited   all that stream and that a commit can wait for, subscribers and backups too
-- missing   the permissions that a role needs for locks and does not have
-- executes  whether it may call the functions that $1 names; locks need none of those that prune
-- unlogged  whether a crash empties one of the tables
-- keyless   whether one of them lacks its primary key
-- filtered  whether row-level security can hide rows from this role
-- is_neon   whether the server is a compute node of Neon
-- now_ms    the server's clock
--
-- Behind a pooler the role's `search_path` counts: names and operators are written in full.
WITH streams AS (
    SELECT r.pid, r.application_name, r.state, COALESCE(
        r.sync_state OPERATOR(pg_catalog.=) ANY (ARRAY['sync', 'quorum']::pg_catalog.text[]),
        pg_catalog.strpos(s.names, '*') OPERATOR(pg_catalog.>) 0 OR pg_catalog.strpos(
            pg_catalog.concat(' ', pg_catalog.translate(s.names, ',()"', '    '), ' '),
            pg_catalog.concat(' ', pg_catalog.lower(r.application_name), ' ')
        ) OPERATOR(pg_catalog.>) 0
    ) AS awaited
    FROM pg_catalog.pg_stat_replication AS r, pg_catalog.lower(pg_catalog.current_setting('synchronous_standby_names')) AS s (names)
), tables AS (
    SELECT c.oid, c.relpersistence FROM pg_catalog.pg_class AS c
    WHERE c.oid OPERATOR(pg_catalog.=) ANY (ARRAY['fencepost.state', 'fencepost.locks', 'fencepost.claims', 'fencepost.cells']
        ::pg_catalog.regclass[]::pg_catalog.oid[])
), standbys AS (
    SELECT r.state, r.awaited FROM streams AS r
    WHERE r.pid OPERATOR(pg_catalog.<>) ALL (ARRAY(
        SELECT s.active_pid FROM pg_catalog.pg_replication_slots AS s
        WHERE s.active_pid IS NOT NULL AND s.slot_type OPERATOR(pg_catalog.=) 'logical'
    )) AND NOT COALESCE(
        r.application_name OPERATOR(pg_catalog.=) ANY (
            ARRAY['pg_basebackup', 'pg_receivewal', 'barman_streaming_backup', 'barman_receive_wal',
                'walproposer']::pg_catalog.text[]
        ), false
    )
)
SELECT pg_catalog.json_build_object(
    'settings', (
        SELECT pg_catalog.json_object_agg(s.name, s.setting) FROM pg_catalog.pg_settings AS s
        WHERE s.name OPERATOR(pg_catalog.=) ANY (ARRAY['fsync', 'synchronous_commit', 'synchronous_standby_names',
            'default_transaction_isolation', 'statement_timeout', 'transaction_timeout']::pg_catalog.text[])
    ),
    'standbys', (SELECT pg_catalog.count(*) FROM standbys),
    'absent', (
        SELECT pg_catalog.count(*) FROM pg_catalog.pg_replication_slots AS s
        WHERE NOT s.active AND s.slot_type OPERATOR(pg_catalog.=) 'physical'
    ),
    'certain', (SELECT pg_catalog.count(*) FROM standbys AS r WHERE r.awaited),
    'awaited', (SELECT pg_catalog.count(*) FROM streams AS r WHERE r.awaited),
    'hidden', (SELECT pg_catalog.count(*) FROM standbys AS r WHERE r.state IS NULL),
    'missing', (
        SELECT pg_catalog.json_agg(pg_catalog.concat(n.needed, ' ON ', n.place)) FROM (VALUES
            ('fencepost.state', 'SELECT'), ('fencepost.state', 'UPDATE'),
            ('fencepost.locks', 'SELECT'), ('fencepost.locks', 'INSERT'), ('fencepost.locks', 'UPDATE'),
            ('fencepost.cells', 'SELECT'), ('fencepost.cells', 'INSERT'), ('fencepost.cells', 'UPDATE'),
            ('fencepost.claims', 'SELECT'), ('fencepost.claims', 'INSERT'), ('fencepost.claims', 'UPDATE'),
            ('fencepost.claims', 'DELETE')
        ) AS n (place, needed)
        WHERE NOT pg_catalog.has_table_privilege(n.place, n.needed)
    ),
    'executes', NOT EXISTS (
        SELECT FROM pg_catalog.pg_proc AS f JOIN pg_catalog.pg_class AS c ON c.relnamespace OPERATOR(pg_catalog.=) f.pronamespace
        WHERE c.oid OPERATOR(pg_catalog.=) 'fencepost.state'::pg_catalog.regclass::pg_catalog.oid
        AND f.proname::pg_catalog.text OPERATOR(pg_catalog.=) ANY ($1)
        AND f.proname OPERATOR(pg_catalog.<>) ALL ('{prune_locks,prune_cells,is_unused,clean_up,prune_some_locks,prune_some_cells}'
            ::pg_catalog.name[])
        AND NOT pg_catalog.has_function_privilege(f.oid, 'EXECUTE')
    ),
    'unlogged', EXISTS (SELECT FROM tables AS t WHERE t.relpersistence OPERATOR(pg_catalog.=) 'u'),
    'keyless', EXISTS (SELECT FROM tables AS t WHERE NOT EXISTS (
        SELECT FROM pg_catalog.pg_index AS i WHERE i.indrelid OPERATOR(pg_catalog.=) t.oid AND i.indisprimary
    )),
    'filtered', EXISTS (SELECT FROM tables AS t WHERE pg_catalog.row_security_active(t.oid)),
    'is_neon', COALESCE(pg_catalog.current_setting('neon.timeline_id', true) OPERATOR(pg_catalog.<>) '', false),
    'now_ms', (EXTRACT(epoch FROM pg_catalog.clock_timestamp()) OPERATOR(pg_catalog.*) 1000)::pg_catalog.int8
)::pg_catalog.text
