"""Runs the steps of a schedule on several connections, and observes which of them wait."""

import re
import time
import uuid
from collections.abc import Sequence
from select import select
from typing import NamedTuple

import psycopg
from psycopg import pq

from failures import require
from postgres_schedules_steps import ROWS, Setup, Step

CONNECTIONS_MAX = 4
DEADLOCK = "40P01"
POLL_SECONDS = 0.002
CLEANUP_SECONDS_MAX = 60


class Answer(NamedTuple):
    """A command tag with sorted rows, or an SQLSTATE."""

    tag: str = ""
    rows: tuple[tuple[int | None, ...], ...] = ()
    state: str = ""

    def is_empty(self) -> bool:
        return self.tag.endswith(" 0")

    def __str__(self) -> str:
        return f"error {self.state}" if self.state else " ".join(map(str, (self.tag, *self.rows)))


class Observation(NamedTuple):
    """The statements that have ended since a step began, and the blockers of the others."""

    answers: dict[int, Answer]
    blockers: dict[int, set[int]]


def answer_of(result: pq.abc.PGresult) -> Answer:
    if result.status == pq.ExecStatus.FATAL_ERROR:
        return Answer(state=(result.error_field(pq.DiagnosticField.SQLSTATE) or b"lost").decode())
    rows = [
        tuple(
            int(it) if (it := result.get_value(row, at)) else None for at in range(result.nfields)
        )
        for row in range(result.ntuples)
    ]
    return Answer((result.command_status or b"").decode(), tuple(sorted(rows, key=str)))


class Server:
    """The connections of the schedules, spread over `urls`, and one that monitors them."""

    def __init__(self, urls: Sequence[str], patience_seconds: float) -> None:
        self.patience_seconds = patience_seconds
        self.monitor, *self.connections = (
            psycopg.connect(urls[at % len(urls)], autocommit=True, prepare_threshold=None)
            for at in range(CONNECTIONS_MAX + 1)
        )
        self.pids = [it.info.backend_pid for it in self.connections]
        self.tables: dict[str, str] = {}
        self.table = ""
        self.uses_extended_protocol = False
        self.running: set[int] = set()
        self.received: dict[int, Answer] = {}

    def close(self) -> None:
        self.abandon()
        self.drop_tables()
        for connection in (self.monitor, *self.connections):
            connection.close()

    def drop_tables(self) -> None:
        while self.tables:
            self.monitor.execute(f"drop table {self.tables.popitem()[1]}")

    def start(self, setup: Setup) -> None:
        """Restores the initial rows. No transaction may be open."""
        definition = setup.definition()
        is_new = definition not in self.tables
        self.table = self.tables.setdefault(definition, f"schedule_{uuid.uuid4().hex[:8]}")
        self.uses_extended_protocol = setup.uses_extended_protocol
        self.monitor.execute(self.named(definition if is_new else "delete from t"))
        self.monitor.execute(self.named(f"insert into t values {ROWS}"))

    def named(self, sql: str) -> bytes:
        return re.sub(r"\bt\b", self.table, sql).encode()

    def contents(self) -> Answer:
        return answer_of(self.monitor.pgconn.exec_(self.named("select * from t")))

    def run(self, step: Step, expected: Observation | None = None) -> Observation:
        """Returns once each statement has ended or is blocked, or when the patience runs out.

        Breccia can report a wait that is about to end, so the statements that have ended in
        `expected` get the whole patience. A statement that hangs has an empty set of blockers.
        """
        self.send(step.connection, step.sql)
        deadline = time.monotonic() + self.patience_seconds
        answers: dict[int, Answer] = {}
        earlier = None
        while True:
            answers |= self.receive(POLL_SECONDS)
            is_late = time.monotonic() > deadline
            if expected and self.running & expected.answers.keys() and not is_late:
                continue
            blockers = self.blockers()
            # The monitor does not see all connections at one moment, so it looks twice.
            if is_late or not blockers or (blockers == earlier and all(blockers.values())):
                return Observation(answers, blockers)
            earlier = blockers

    def send(self, at: int, sql: str) -> None:
        connection = self.connections[at].pgconn
        if self.uses_extended_protocol:
            connection.send_query_params(self.named(sql), None)
        else:
            connection.send_query(self.named(sql))
        require(connection.flush() == 0, "a statement does not fit in the socket's buffer")
        self.running.add(at)

    def receive(self, seconds: float) -> dict[int, Answer]:
        answers = {}
        if self.running:
            select([self.connections[at] for at in self.running], [], [], seconds)
        for at in sorted(self.running):
            connection = self.connections[at].pgconn
            connection.consume_input()
            while at in self.running and not connection.is_busy():
                if result := connection.get_result():
                    self.received[at] = answer_of(result)
                else:
                    answers[at] = self.received.pop(at)
                    self.running.remove(at)
        return answers

    def blockers(self) -> dict[int, set[int]]:
        if not (running := sorted(self.running)):
            return {}
        calls = ", ".join(f"pg_blocking_pids({self.pids[at]})" for at in running)
        [row] = self.monitor.execute(f"select {calls}")
        # A transaction that has ended can still be listed for a moment.
        open_ = [at for at in range(CONNECTIONS_MAX) if not self.is_idle(at)]
        return {
            waiter: {at for at in open_ if self.pids[at] in pids}
            for waiter, pids in zip(running, row, strict=True)
        }

    def is_idle(self, at: int) -> bool:
        return self.connections[at].pgconn.transaction_status == pq.TransactionStatus.IDLE

    def victims(self) -> int:
        """Waits until a deadlock is broken, ends all transactions, and counts the 40P01 errors."""
        deadline = time.monotonic() + self.patience_seconds + 3
        answers: dict[int, Answer] = {}
        while self.running and not answers and time.monotonic() < deadline:
            answers = self.receive(0.1)
        rest = self.roll_back() if answers else []
        return sum(it.state == DEADLOCK for it in (*answers.values(), *rest))

    def abandon(self) -> None:
        for at in self.running:
            self.connections[at].cancel_safe()
        self.roll_back()

    def roll_back(self) -> list[Answer]:
        """Rolls back each transaction as soon as its statement has ended."""
        deadline = time.monotonic() + CLEANUP_SECONDS_MAX
        answers: list[Answer] = []
        while open_ := {at for at in range(CONNECTIONS_MAX) if not self.is_idle(at)}:
            require(time.monotonic() < deadline, "a statement waits although its blockers ended")
            for at in open_ - self.running:
                self.send(at, "rollback")
            answers += self.receive(0.1).values()
        return answers
