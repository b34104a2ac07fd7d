-- Returns whether this request has begun its own transaction, which means that none was open before.
--
-- Send it as a simple query, because only that starts at the same instant as its transaction. It fails with 25P02 in a
-- transaction that has failed.
SELECT pg_catalog.statement_timestamp() OPERATOR(pg_catalog.=) pg_catalog.transaction_timestamp() AS is_outside
