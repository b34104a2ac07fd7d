-- Rows that 0.1.0 has written, with later expiry times. scripts/trials/try-upgrade adds them to the schema of each release.
-- The last claim is a waiter at a hot lock, whose `fence` and `expires_at` only 0.1.2 has set.
INSERT INTO fencepost.cells (namespace, key, value, version, writer, expires_at) VALUES
    ('fencepost', 'once/invoice', convert_to('{"fingerprint":"00c823f0810fb3337893988aec36be03","by":{"host":"vm","pid":17141,"user":"root"},"at_unix_ms":1799153435423,"outcome":{"result":{"exit_code":0,"stdout":{"text":"first\n"}}}}', 'UTF8'),
     1, '\xb6c18543211c68c29d8915558a1a18c3bf5bf0f0', now() + '1h');
INSERT INTO fencepost.locks (namespace, name, fence, tickets, waiters, readers, permits, since, owner, ttl, expires_at, client, claimant, looked_at, readers_until) VALUES
    ('fencepost', 'x', 3, 0, 0, 0, NULL, now(), NULL, NULL, NULL, NULL, NULL, NULL, NULL),
    ('fencepost', 'held', 1, 1, 1, 0, NULL, now(), '\x3f2212bc142308c3a03ad64834518ba6a50c5200', 3600000, now() + '1h', 683902979, '{"host":"vm","pid":17157,"user":"root"}', NULL, NULL),
    ('fencepost', 'readers', 0, 1, 0, 1, NULL, now(), NULL, NULL, NULL, NULL, NULL, now(), now() + '1h'),
    ('fencepost', 'pool', 1, 1, 0, 1, 2, now(), NULL, NULL, NULL, NULL, NULL, now(), now() + '1h');
INSERT INTO fencepost.claims (namespace, name, ticket, owner, holds, shared, permits, slots, fence, ttl, expires_at, since, client, seen_until, claimant) VALUES
    ('fencepost', 'readers', 1, '\xeef53f75ed7b521acd285352a8bd84f75c1fbad5', true, true, NULL, NULL, 0, 3600000, now() + '1h', now(), 278017034, now(), '{"host":"vm","pid":17160,"user":"root"}'),
    ('fencepost', 'pool', 1, '\x119f0f9a42ddb0302267d1dd933634d9a7522481', true, false, 1, '{0}', 1, 3600000, now() + '1h', now(), 731817853, now(), '{"host":"vm","pid":17163,"user":"root"}'),
    ('fencepost', 'held', 1, '\x0101010101010101010101010101010101010101', false, false, NULL, NULL, 4711, 3600000, now() + '1h', now(), 7, now() + '1h', '{"host":"vm","pid":17166,"user":"root"}');
