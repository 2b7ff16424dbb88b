"""One copy of the tables t1, t2 and t3, on which generated statements run."""

import itertools
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from psycopg.pq import TransactionStatus

from failures import Failure
from postgres_queries import request_of
from postgres_session import Answer, Error, Request, Session
from sql_tree import Tree

# This also matches the start of the names of indexes and constraints.
TABLE = re.compile(r"\bt[123]")
COLUMN = re.compile(r"\bc\d+")
CONFLICT_TARGET = re.compile(r"on conflict \(.*?\)")
BINARY_HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)
BINARY_TRAILER = b"\xff\xff"
# The classes of the errors that rows cause: cardinality, data and constraints.
ROW_FAULTS = ("21", "22", "23")
# An action of `alter table` can also be invalid by itself.
ACTION_FAULTS = (*ROW_FAULTS, "42")
DATA_FAULT = "22"


class Style(NamedTuple):
    """How the statements of a round are sent."""

    zone: str = "UTC"
    binds: bool = False
    is_binary: bool = False

    def request(self, statement: Tree) -> Request:
        if statement.kind == "copy":
            sql, _, lines = statement.sql().partition(";\n")
            if statement.form == "binary":
                return Request(sql, data=BINARY_HEADER + bytes.fromhex(lines) + BINARY_TRAILER)
            return Request(sql, data=f"{lines}\n".encode())
        return request_of(statement, self.binds and statement.kind != "create", self.is_binary)


class Tables(Session):
    """A session that prefixes the tables' names, so that a server can hold several copies."""

    def __init__(self, url: str, style: Style, prefix: str) -> None:
        super().__init__(url, style.zone)
        self.style = style
        self.prefix = prefix

    def close(self) -> None:
        self.answer(Request("rollback"))
        self.answer(Request("drop table if exists t1, t2, t3"))
        super().close()

    def answer(self, request: Request) -> Answer:
        return super().answer(request._replace(sql=TABLE.sub(rf"{self.prefix}\g<0>", request.sql)))

    def run(self, statement: Tree) -> Answer:
        return self.answer(self.style.request(statement))

    def status(self) -> TransactionStatus:
        return self.connection.info.transaction_status

    def begin_trial(self) -> bool:
        """Starts work that can be undone, and returns whether a block was open already."""
        is_nested = self.status() != TransactionStatus.IDLE
        self.texts("savepoint trial" if is_nested else "begin")
        return is_nested

    def end_trial(self, is_nested: bool, keeps: bool) -> None:
        if is_nested:
            self.texts("release trial" if keeps else "rollback to trial; release trial")
        else:
            self.texts("commit" if keeps else "rollback")

    def texts(self, sql: str) -> list[list[str | None]]:
        """Returns the rows of a statement that must succeed."""
        answer = self.answer(Request(sql))
        if isinstance(answer, Error):
            raise Failure(f"{sql}: {answer.state} {answer.message}")
        return [[None if it is None else it.decode() for it in row] for row in answer.rows]

    def faults(self, statement: Tree) -> Iterator[str]:
        """Yields PostgreSQL's SQLSTATEs for parts of a statement, on all rows or one or two."""
        variants = [statement]
        for part in statement.walk():
            items = part.fallback if part.form == "row" else part
            if items and items.kind == "list" and items.text != " and ":
                variants += [
                    statement.substitute(part, replace(items, children=kept))
                    for count in (1, 2)
                    for kept in itertools.combinations(items.children, count)
                ]
        rows = [] if statement.kind == "create" else self.texts("select ctid from t1")
        for setup in ["", *(f"delete from t1 where ctid <> '{row}'" for [row] in rows)]:
            for variant in variants:
                if state := self.fault(variant, setup):
                    yield state
        if statement.kind in ("insert", "update"):
            # It takes two rows to collide.
            for [one], [other] in itertools.combinations(rows, 2):
                setup = f"delete from t1 where ctid not in ('{one}', '{other}')"
                if state := self.fault(statement, setup):
                    yield state

    def deferred_faults(self, statement: Tree) -> Iterator[str]:
        """Yields the SQLSTATEs of constants that fail in PostgreSQL only if a row reaches them."""
        probes = [Tree("probe", "select {}", (it,)) for it in statement.walk() if it.children]
        probes += [
            Tree("probe", f"insert into t1 ({column}) select {{}}", (value,))
            for column, value in assigned(statement)
        ]
        for probe in probes:
            state = self.fault(probe)
            if state and not self.fault(Tree("probe", "{} where false", (probe,))):
                yield state

    def arbiter_fault(self, statement: Tree) -> str | None:
        """Returns the SQLSTATE that the columns of `on conflict` cause without any values."""
        if not (target := CONFLICT_TARGET.search(statement.sql())):
            return None
        sql = f"insert into t1 select * from t1 where false {target[0]} do nothing"
        return self.fault(Tree("probe", sql))

    def fault(self, statement: Tree, setup: str = "") -> str | None:
        """Returns the SQLSTATE of a statement that fails, and changes nothing."""
        is_nested = self.begin_trial()
        if setup:
            self.texts(setup)
        answer = self.run(statement)
        self.end_trial(is_nested, keeps=False)
        return answer.state if isinstance(answer, Error) else None


def assigned(statement: Tree) -> Iterator[tuple[str, Tree]]:
    """Yields each column of a `set` or an `insert … select`, with its value."""
    for part in statement.walk():
        if part.kind == "assignment":
            yield COLUMN.findall(part.text)[0], part.children[0]
        elif part.form in ("row", "select") and part.children:
            columns = COLUMN.findall(part.text if part.form == "row" else statement.text)
            yield from zip(columns, part.children[0].children, strict=False)
