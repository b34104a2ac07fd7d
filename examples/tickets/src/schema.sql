-- The tables of the shop, with some accounts to try.
CREATE TABLE shows (id bigint PRIMARY KEY, free_seats bigint NOT NULL);
CREATE TABLE sales (show bigint NOT NULL, seat bigint NOT NULL, buyer text NOT NULL, mailed_by text);
CREATE INDEX ON sales (show) WHERE mailed_by IS NULL;
CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL);
CREATE TABLE reports (tick timestamptz NOT NULL, sold bigint NOT NULL);

INSERT INTO accounts VALUES (1, 100), (2, 100);
