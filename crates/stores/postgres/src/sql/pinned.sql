-- The functions look up names only in the server's own catalog. Otherwise a role could create an operator or a function
-- in a schema of the caller's search_path, such as `public`. If it fitted an expression here better than the server's
-- own, it would run with the caller's permissions.
--
-- So each function that clients call sets the search_path, which also applies to the functions that it calls. `take`,
-- `release` and `release_async` qualify all names instead, since a setting costs 5 percent of the time of a free lock.
-- If the lock is not free, they call functions that have the setting.
ALTER FUNCTION fencepost.take_several SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.queue_several SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.batch SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.claim SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.give_to_first SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.give_back SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.release_several SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.give_back_async SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.wal_progress SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.renew SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.downgrade SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.settle SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.announce SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.look SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.inspect SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.force SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.resize SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.look_at_cell SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.change_cell SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.find_epoch SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.follow_clock SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.session_number SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.prune_locks SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.prune_cells SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.leave_fence SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.leave_version SET search_path = pg_catalog, pg_temp;
ALTER FUNCTION fencepost.keep_fences SET search_path = pg_catalog, pg_temp;
