"""Runs seeded transactions that mix definitions, writes and savepoints in Breccia and PostgreSQL 18.

After each statement, it compares the SQLSTATE, the columns, the indexes and the rows. A second
connection to another node must see the last committed state until the transaction ends.
"""

import argparse
import contextlib
import os
import random
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple

import psycopg

import postgres_server
from failures import Failure, require
from postgres_cluster import NODES, secured_cluster

Connection = psycopg.Connection[tuple[Any, ...]]

TABLES = ("migrated", "other", "spare")
COLUMNS = "abcde"
TYPES = ("integer", "bigint", "text", "numeric(6,1)")
STATEMENTS = 14
COLUMN_LIST = """
    select table_name, column_name, data_type, is_nullable from information_schema.columns
    where table_name in ('migrated', 'other', 'spare') order by table_name, ordinal_position
"""
INDEX_LIST = "select indexdef from pg_indexes where tablename in ('migrated', 'other', 'spare')"


class State(NamedTuple):
    columns: list[tuple[Any, ...]]
    indexes: list[str]
    rows: dict[str, list[str]]

    def columns_of(self, table: str) -> list[str]:
        return [name for owner, name, *_ in self.columns if owner == table]


def state_of(connection: Connection) -> State:
    columns = connection.execute(COLUMN_LIST).fetchall()
    indexes = sorted(definition for (definition,) in connection.execute(INDEX_LIST))
    tables = {table for table, *_ in columns}
    rows = {it: sorted(map(str, connection.execute(f"select * from {it}"))) for it in tables}
    return State(columns, indexes, rows)


def outcome(connection: Connection, sql: str) -> str:
    """Returns the command tag with the sorted rows, or the SQLSTATE."""
    try:
        cursor = connection.execute(sql)
    except psycopg.Error as error:
        return f"error {error.sqlstate}"
    return f"{cursor.statusmessage} {sorted(map(str, cursor)) if cursor.description else ''}"


class Generator:
    """Writes statements that can fail for only one reason, so that their SQLSTATEs are fixed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.names = 0

    def statement(self, state: State) -> str:
        table = self.random.choice((*TABLES, TABLES[0]))
        columns = state.columns_of(table)
        if not columns and state.columns and self.random.random() < 0.5:
            return f"alter table {self.random.choice(state.columns)[0]} rename to {table}"
        if not columns:
            return f"create table {table} (id integer primary key, a integer, b integer)"
        kinds = {self.write: 8, self.alteration: 8, self.constraint: 3, self.other: 3}
        (kind,) = self.random.choices(list(kinds), list(kinds.values()))
        return kind(table, columns, state)

    def value(self) -> str:
        return f"'{self.random.randrange(1, 40)}'"

    def column(self, columns: list[str]) -> str:
        return self.random.choice([it for it in columns if it != "id"] or ["missing"])

    def name(self) -> str:
        self.names += 1
        return f"n{self.names}"

    def write(self, table: str, columns: list[str], _: State) -> str:
        column, key = self.column(columns), self.random.randrange(1, 7)
        values = ", ".join(str(key) if it == "id" else self.value() for it in columns)
        return self.random.choice(
            (
                f"insert into {table} values ({values})",
                f"insert into {table} values ({values})",
                f"insert into {table} values ({values}) on conflict do nothing",
                f"update {table} set {column} = {self.value()} where id = {key}",
                f"update {table} set {column} = id + 100",
                f"delete from {table} where id = {key} returning *",
                f"select id from {table} where {column} = {self.value()}",
                f"select id from {table} where {column} >= '101' and {column} <= '104'",
                f"select id from {table} where id = {key} for update",
            )
        )

    def alteration(self, table: str, columns: list[str], _: State) -> str:
        column, new = self.column(columns), self.random.choice(COLUMNS)
        ty = self.random.choice(TYPES)
        # The spelling of a number with a scale is no valid integer.
        target = self.random.choice(TYPES[:3])
        action = self.random.choice(
            (
                f"add {new} {ty}",
                f"add {new} {ty} not null default {self.value()}",
                f"drop {column}",
                f"rename {column} to {new}",
                f"alter {column} drop default, alter {column} type {target} using {column}::{target}",
                f"alter {column} drop default, alter {column} type text using id + 100",
                f"alter {column} set not null",
                f"alter {column} drop not null",
            )
        )
        return f"alter table {table} {action}"

    def constraint(self, table: str, columns: list[str], state: State) -> str:
        column = self.column(columns)
        old = f"n{self.random.randint(0, self.names)}"
        # A second index on the same column is not supported.
        is_indexed = any(it.endswith(f".{table} USING btree ({column})") for it in state.indexes)
        return self.random.choice(
            (
                f"alter table {table} add constraint {self.name()} unique ({column})",
                f"alter table {table} add constraint {self.name()} check (id <> 6)",
                f"alter table {table} add constraint {self.name()} check (id <> 2) not valid",
                f"alter table {table} validate constraint {old}",
                f"alter table {table} drop constraint if exists {old}",
                "select 1" if is_indexed else f"create index {self.name()} on {table} ({column})",
                f"alter index if exists {old} rename to {self.name()}",
                f"drop index if exists {old}",
            )
        )

    def other(self, table: str, _: list[str], __: State) -> str:
        return self.random.choice(
            (
                f"truncate {table}",
                f"drop table {table}",
                f"alter table {table} rename to {self.random.choice(TABLES)}",
                f"alter table {table} rename to {self.random.choice(TABLES)}",
                f"alter table {table} drop constraint if exists {table}_pkey",
                f"alter table {table} add primary key (id)",
            )
        )


class Comparison:
    def __init__(self, reference: Connection, own: Connection, observer: Connection) -> None:
        self.reference, self.own, self.observer = reference, own, observer
        self.history: list[str] = []

    def run(self, sql: str) -> bool:
        """Returns whether the statement has succeeded."""
        self.history.append(sql)
        expected, found = outcome(self.reference, sql), outcome(self.own, sql)
        require(found == expected, f"{found} instead of {expected}")
        return not expected.startswith("error")

    def check(self, connection: Connection, expected: State) -> None:
        found = state_of(connection)
        who = "the transaction" if connection is self.own else "another connection"
        require(found == expected, f"{who} sees\n{found}\ninstead of\n{expected}")

    def transaction(self, generator: Generator) -> None:
        state = committed = state_of(self.reference)
        choose = generator.random.choice
        self.run(f"begin isolation level {choose(('read committed',) * 3 + ('repeatable read',))}")
        self.run("savepoint s")
        for _ in range(STATEMENTS):
            control = choose(("savepoint s",) * 4 + ("rollback to s",) + ("",) * 15)
            if not self.run(control or generator.statement(state)):
                self.run("rollback to s")
            state = state_of(self.reference)
            self.check(self.own, state)
        self.check(self.observer, committed)
        self.run(choose(("commit", "commit", "commit", "rollback")))
        self.check(self.observer, state_of(self.reference))

    def round(self, seed: int) -> None:
        generator = Generator(seed)
        self.history.clear()
        self.run("drop table if exists migrated, other, spare")
        self.run("create table migrated (id integer primary key, a integer, b integer)")
        self.run("insert into migrated values (1, 10, 7), (2, 20, 7), (3, 30, null)")
        for _ in range(3):
            self.transaction(generator)


@contextlib.contextmanager
def comparison() -> Iterator[Comparison]:
    with postgres_server.reference() as reference, secured_cluster() as cluster:
        token = cluster.run("token", "admin")
        urls = [reference, *(cluster.url(node, user="admin", password=token) for node in NODES[:2])]
        with contextlib.ExitStack() as stack:
            opened = (psycopg.connect(url, autocommit=True, prepare_threshold=None) for url in urls)
            yield Comparison(*map(stack.enter_context, opened))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, required=True, help="each further round adds 1")
    parser.add_argument("--rounds", type=int, default=100, help="default: %(default)s")
    options = parser.parse_args()
    for name in os.environ.keys() - postgres_server.ENVIRONMENT.keys():
        del os.environ[name]
    failures = 0
    with comparison() as compared:
        for seed in range(options.seed, options.seed + options.rounds):
            try:
                compared.round(seed)
            except (Failure, psycopg.Error) as failure:
                failures += 1
                print(f"-- seed {seed}", *compared.history, f"-- {failure}\n", sep="\n", flush=True)
                outcome(compared.reference, "rollback")
                outcome(compared.own, "rollback")
    require(failures == 0, f"{failures} of {options.rounds} rounds differ")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"migrations: {failure}")
