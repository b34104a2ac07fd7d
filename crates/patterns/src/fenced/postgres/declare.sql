-- Sets the text that the triggers of strict tables read until the transaction ends, and returns the transaction's id.
-- Unlike `fencepost_bypass_fence`, it also works before any table is strict.
--
-- $1  ':bypass', or what the setting had after the transaction's id
SELECT pg_catalog.set_config('fencepost.fence',
    pg_catalog.concat(pg_catalog.txid_current(), CAST($1 AS pg_catalog.text)), true) AS fences,
    pg_catalog.txid_current() AS transaction
