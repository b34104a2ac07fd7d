-- The columns of a table of requests. Other files include them as {columns}.
--
-- fingerprint  the SHA-256 hash of the payload, or null without one
-- result       what the work returned, or a marker that begins with the 23 bytes 'fencepost has no result'
key text PRIMARY KEY, fingerprint bytea, result bytea NOT NULL, kept_until timestamptz NOT NULL
