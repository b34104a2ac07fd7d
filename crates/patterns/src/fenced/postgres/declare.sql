-- Shows the leases to the triggers of strict tables until the transaction ends, and returns the transaction's id.
--
-- $1  the text of `setting.rs` for the work, with all its leases
SELECT pg_catalog.set_config('fencepost.fence',
    pg_catalog.concat(pg_catalog.txid_current(), CAST($1 AS pg_catalog.text)), true) AS fences,
    pg_catalog.txid_current() AS transaction
