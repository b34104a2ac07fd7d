-- A table of requests, with the index that `clean.sql` needs. `create_table.sql` includes it as {definition}.
--
-- fingerprint  the SHA-256 hash of the payload, or null without one
-- result       what the work returned, or a marker that begins with the 23 bytes 'fencepost has no result'
-- kept_until   when the key expires, or 'infinity'
CREATE TABLE {table} (key text PRIMARY KEY, fingerprint bytea, result bytea NOT NULL, kept_until timestamptz NOT NULL);
CREATE INDEX ON {table} (kept_until)
