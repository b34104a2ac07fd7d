"""The shared database, as its administrator sees it."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pymysql

import fencepost
from benchmark.servers import Server

ERRORS = (psycopg.Error, pymysql.Error)


def connect(url: str) -> Any:
    """Open a connection that commits each statement."""
    parts = urlsplit(url)
    if parts.scheme == "postgres":
        return psycopg.connect(url, autocommit=True)
    address = {"host": parts.hostname, "port": parts.port, "user": parts.username, "database": parts.path[1:]}
    return pymysql.connect(**address, autocommit=True, ssl_disabled=True)


class Database:
    """Creates the users `fleet` and `shop`, who may not use the connections that are reserved for administrators."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._connection = connect(server.url)
        self.is_postgres = server.scheme == "postgres"
        self._tables = "fencepost." if self.is_postgres else "fencepost_"
        with fencepost.open(server.url) as locks, locks.lock("creates the tables"):
            pass
        for user in ("fleet", "shop"):
            if self.is_postgres:
                self._run(f"CREATE ROLE {user} LOGIN; GRANT USAGE ON SCHEMA fencepost TO {user}")
            else:
                self._run(f"CREATE USER {user}")
            tables = "ALL TABLES IN SCHEMA fencepost" if self.is_postgres else "test.*"
            self._run(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {tables} TO {user}")

    def url(self, user: str) -> str:
        """Return the URL for one of the two users."""
        return f"{self._server.scheme}://{user}@{self._server.url.split('@')[1]}"

    def restart(self) -> None:
        """Kill the server, and start it again."""
        self._server.restart()
        with contextlib.suppress(*ERRORS):
            self._connection.close()
        self._connection = connect(self._server.url)

    def add_old_names(self, count: int) -> None:
        """Add the rows of released locks, with random names like UUIDs. Their last grants are spread over 60 days."""
        if self.is_postgres:
            self._run(
                "INSERT INTO fencepost.locks (namespace, name, fence, since) "
                "SELECT 'fencepost', 'order/' || md5(n::text), 1, now() - n % 60 * interval '1 day' "
                f"FROM generate_series(1, {count}) AS n"
            )
            self._run("ANALYZE fencepost.locks")
        else:  # a fence is proportional to the time of its grant
            fence = self._value("SELECT MAX(fence) FROM fencepost_locks")
            self._run(
                "INSERT INTO fencepost_locks (namespace, name, version, served, fence) "
                "SELECT 'fencepost', CONCAT('order/', MD5(seq)), 1, 1, "
                f"{fence} - {fence} DIV UNIX_TIMESTAMP() * 86400 * (seq % 60) FROM seq_1_to_{count}"
            )

    def let_a_month_pass(self, namespace: str) -> int:
        """Age all locks and results of a namespace, and return the number of rows in the larger table."""
        if self.is_postgres:
            changes = {"locks": "since = 'epoch'", "cells": "expires_at = 'epoch'"}
        else:
            changes = {"locks": "fence = 1", "cells": "version = 1, expires_at = 1"}
        rows = f"WHERE namespace = '{namespace}'"
        for table, change in changes.items():
            self._run(f"UPDATE {self._tables}{table} SET {change} {rows}")
        return max(self._value(f"SELECT count(*) FROM {self._tables}{table} {rows}") for table in changes)

    def open_snapshot(self) -> Any:
        """Return a connection with a transaction like that of a dump."""
        connection = connect(self._server.url)
        begin = "BEGIN ISOLATION LEVEL REPEATABLE READ" if self.is_postgres else "START TRANSACTION"
        for statement in (begin, f"SELECT 1 FROM {self._tables}locks LIMIT 1"):
            connection.cursor().execute(statement)
        return connection

    def connections(self) -> int:
        """Count the connections of the fleet."""
        if self.is_postgres:
            return self._value("SELECT count(*) FROM pg_stat_activity WHERE usename = 'fleet'")
        return self._value("SELECT count(*) FROM information_schema.processlist WHERE user = 'fleet'")

    def statements(self) -> int:
        """Count the statements of the fleet."""
        if self.is_postgres:
            return self._sum_for_fleet("calls")
        return self._user_statistic("select_commands + update_commands + other_commands")

    def buffers(self) -> int:
        """Count how often the fleet's statements have read a page."""
        if self.is_postgres:
            return self._sum_for_fleet("shared_blks_hit + shared_blks_read")
        # MariaDB's global counter also has the reads of its background threads, which vary from run to run.
        log = Path(*self._run("SELECT @@datadir, @@slow_query_log_file").fetchone()).read_bytes()
        entries = (entry for entry in log.split(b"\n# User@Host: ") if entry.startswith(b"fleet["))
        pages = sum(int(count) for entry in entries for count in re.findall(rb"\n# Pages_accessed: (\d+)", entry))
        if not pages:
            raise RuntimeError("the slow query log counts no pages; that needs MariaDB 10.11.5 or later")
        return pages

    def traffic(self) -> int | None:
        """Count the bytes between the fleet and MariaDB. PostgreSQL has no such counter."""
        return None if self.is_postgres else self._user_statistic("bytes_sent + bytes_received")

    def _sum_for_fleet(self, counter: str) -> int:
        return self._value(f"SELECT sum({counter}) FROM pg_stat_statements(false) WHERE userid = 'fleet'::regrole")

    def _user_statistic(self, counter: str) -> int:
        return self._value(f"SELECT sum({counter}) FROM information_schema.user_statistics WHERE user = 'fleet'")

    def _value(self, query: str) -> int:
        return int(self._run(query).fetchone()[0] or 0)

    def _run(self, statement: str) -> Any:
        cursor = self._connection.cursor()
        cursor.execute(statement)
        return cursor
