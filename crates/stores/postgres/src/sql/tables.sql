-- The tables of Fencepost, version 2.
--
-- Everything lies in one schema. Rows of `locks` stay when a lock is released, so that its fence goes on rising (F4); a
-- row that is deleted all the same leaves its fence behind in `state.floor`.

-- `IF NOT EXISTS` alone would demand the permission to create schemas even if this one exists.
DO $$
BEGIN
    IF pg_catalog.to_regnamespace('fencepost') IS NULL THEN
        CREATE SCHEMA IF NOT EXISTS fencepost;
    END IF;
END $$;

-- One row, with the state that all locks share.
CREATE TABLE fencepost.state (
    only_row   boolean     PRIMARY KEY DEFAULT true CHECK (only_row),
    version    integer     NOT NULL,  -- of these tables and functions
    oldest     integer     NOT NULL,  -- the oldest version of a client that may use them
    started    timestamptz NOT NULL,  -- the start of the server for which `find_epoch` last ran
    system     bigint      NOT NULL,  -- the cluster's identifier; another one after dump and restore
    timeline   bigint      NOT NULL,  -- rises with each promotion of a standby
    base       bigint      NOT NULL,  -- not used any more
    epoch      bigint      NOT NULL,  -- no lower fence is issued, see `find_epoch`
    floor      bigint      NOT NULL,  -- no lower fence is issued for a name without a row
    sessions   bigint      NOT NULL DEFAULT 0, -- numbers that were given to sessions, see `session_number`
    table_oid  oid                    -- the number of this table; another one after a restored dump
);

-- One row for each name that was ever locked.
CREATE TABLE fencepost.locks (
    namespace  text COLLATE "C" NOT NULL,
    name       text COLLATE "C" NOT NULL,
    fence      bigint      NOT NULL,                          -- the last one that was issued
    tickets    bigint      NOT NULL DEFAULT 0,                -- the last place in the queue that was given out
    waiters    integer     NOT NULL DEFAULT 0,                -- rows of `claims` that wait
    readers    integer     NOT NULL DEFAULT 0,                -- rows of `claims` that hold, shared or permits
    permits    integer,                                       -- the limit, while the name is in use as a semaphore
    since      timestamptz,                                   -- when it was granted last
    -- The exclusive holder. All these columns are null while there is none.
    owner      bytea,                                         -- 20 bytes
    ttl        bigint,                                        -- milliseconds
    expires_at timestamptz,
    client     integer,                                       -- is notified of losses on the channel fencepost_<client>
    session    integer,                                       -- the grant lasts as long as this client's connection
    claimant   text,                                          -- JSON, for people
    -- No lease of `readers` ends between these two moments: the last check or new holder, and the first end of a lease.
    looked_at     timestamptz,
    readers_until timestamptz,
    first_ticket bigint    NOT NULL DEFAULT 0,                -- no row of `claims` has a lower ticket
    PRIMARY KEY (namespace, name)
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 1000);

-- Waiters, readers and holders of permits.
CREATE TABLE fencepost.claims (
    namespace  text COLLATE "C" NOT NULL,
    name       text COLLATE "C" NOT NULL,
    ticket     bigint      NOT NULL,                          -- first come, first served
    owner      bytea       NOT NULL,
    holds      boolean     NOT NULL DEFAULT false,
    shared     boolean     NOT NULL DEFAULT false,
    permits    integer,                                       -- how many are wanted
    slots      integer[],                                     -- which ones are held
    fence      bigint,
    ttl        bigint      NOT NULL,
    expires_at timestamptz,
    since      timestamptz NOT NULL,
    client     integer,                                       -- is notified of its turn; null for a waiter that polls
    in_session boolean     NOT NULL DEFAULT false,            -- the grant lasts as long as the client's connection
    seen_until timestamptz NOT NULL,                          -- until when a waiter that polls counts as alive
    missing    timestamptz,                                   -- from when it counts as out of reach
    claimant   text        NOT NULL,
    PRIMARY KEY (namespace, name, ticket),
    UNIQUE (namespace, name, owner)
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 1000);

-- Small values beside the locks.
CREATE TABLE fencepost.cells (
    namespace  text COLLATE "C" NOT NULL,
    key        text COLLATE "C" NOT NULL,
    value      bytea,                                         -- null once it was removed
    version    bigint      NOT NULL,
    writer     bytea       NOT NULL CHECK (octet_length(writer) = 20), -- identifies the change that wrote it
    expires_at timestamptz,                                   -- or when it was removed
    PRIMARY KEY (namespace, key)
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 1000);

DO $$
BEGIN
    INSERT INTO fencepost.state (version, oldest, started, system, timeline, base, epoch, floor, table_oid)
    SELECT 2, 1, pg_postmaster_start_time(), (pg_control_system()).system_identifier, t.timeline, 0, 0, 0,
           'fencepost.state'::regclass
    FROM (SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint AS timeline) AS t;
EXCEPTION WHEN feature_not_supported OR object_not_in_prerequisite_state OR insufficient_privilege THEN
    -- Aurora refuses these functions. No server has this start, so the first claim calls `find_epoch`.
    INSERT INTO fencepost.state (version, oldest, started, system, timeline, base, epoch, floor, table_oid)
    VALUES (2, 1, 'epoch', 0, 0, 0, 0, 0, 'fencepost.state'::regclass);
END $$;
