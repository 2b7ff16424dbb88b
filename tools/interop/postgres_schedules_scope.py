"""Decides which schedules postgres_schedules.py compares, from PostgreSQL's behavior alone."""

from dataclasses import dataclass, field
from itertools import combinations
from typing import NamedTuple

from postgres_schedules_server import DEADLOCK, Answer, Observation
from postgres_schedules_steps import KEYS, Kind, Step, conflicts

FINDS_ROWS = (Kind.LOCK, Kind.UPDATE, Kind.DELETE)
INSERTS = (Kind.INSERT, Kind.UPSERT)
NO_KEYS = frozenset[int]()


class Effect(NamedTuple):
    """A successful statement of an open transaction."""

    step: Step
    # The rows that both databases have locked.
    keys: frozenset[int]
    # The rows that only PostgreSQL may have locked, because they did not match after a wait.
    stray_keys: frozenset[int]


@dataclass
class Client:
    is_in_block: bool = False
    has_failed: bool = False
    has_snapshot: bool = False
    effects: list[Effect] = field(default_factory=list)
    # Whether `lock table` may be the reason for the wait of the latest statement.
    is_behind_table: bool = False

    def keys(self, *kinds: Kind) -> set[int]:
        effects = [it for it in self.effects if not kinds or it.step.kind in kinds]
        return {key for it in effects for key in it.keys}

    def has_savepoint(self) -> bool:
        return any(it.step.kind is Kind.SAVEPOINT for it in self.effects)

    def finish(self, step: Step, answer: Answer, has_waited: bool) -> None:
        if step.kind in (Kind.BEGIN, Kind.END) or not self.is_in_block:
            self.is_in_block, self.has_failed, self.effects = step.kind is Kind.BEGIN, False, []
            self.has_snapshot = "repeatable" in step.sql
        elif answer.state or step.kind is Kind.ROLLBACK_TO:
            self.has_failed = bool(answer.state)
            while self.effects and self.effects[-1].step.kind is not Kind.SAVEPOINT:
                self.effects.pop()
        else:
            keys = NO_KEYS
            if reach(step) and not answer.is_empty():
                keys = frozenset(row[0] for row in answer.rows if row[0]) or named_keys(step)
            may_stray = has_waited and step.kind in FINDS_ROWS
            self.effects.append(
                Effect(step, keys, named_keys(step) - keys if may_stray else NO_KEYS)
            )


def named_keys(step: Step) -> frozenset[int]:
    return frozenset([step.key]) if step.key else KEYS


def reach(step: Step) -> frozenset[int]:
    """Returns the rows that a step may lock or wait for. Any row can have its unique value."""
    if step.kind not in FINDS_ROWS + INSERTS:
        return NO_KEYS
    return KEYS if step.value else named_keys(step)


def on_cycles(edges: dict[int, set[int]]) -> set[int]:
    reached = edges
    for _ in edges:
        reached = {at: to.union(*(edges.get(it, ()) for it in to)) for at, to in reached.items()}
    return {at for at, to in reached.items() if at in to}


def is_deadlock(seen: Observation) -> bool:
    return bool(on_cycles(seen.blockers)) or any(
        it.state == DEADLOCK for it in seen.answers.values()
    )


class Scope:
    """Tracks what the connections of one schedule hold and wait for."""

    def __init__(self, connections: int) -> None:
        self.clients = [Client() for _ in range(connections)]
        # The statements that wait, in the order of their arrival.
        self.waiting: dict[int, Step] = {}

    def others(self, step: Step) -> dict[int, Client]:
        return {at: it for at, it in enumerate(self.clients) if at != step.connection}

    def can_commit(self) -> list[int]:
        return [
            at for at, it in enumerate(self.clients) if it.is_in_block and at not in self.waiting
        ]

    def admits(self, step: Step) -> bool:
        """Returns whether a step is worth running. `accepts` has the last word."""
        client = self.clients[step.connection]
        if step.connection in self.waiting:
            return False
        match step.kind:
            case Kind.BEGIN:
                return not client.is_in_block
            case Kind.END:
                return client.is_in_block
            case Kind.ROLLBACK_TO:
                return client.has_savepoint()
            case _ if client.has_failed:
                return False
            case Kind.SAVEPOINT:
                return client.is_in_block
            case Kind.LOCK_TABLE:
                return client.is_in_block and not self.meets_stray_table_lock(step)
            case Kind.READ:
                return True
            case _ if any(it.kind is Kind.LOCK_TABLE for it in self.waiting.values()):
                return client.is_in_block and bool(client.keys()) and self.admits_rows(step)
        return self.admits_rows(step)

    def admits_rows(self, step: Step) -> bool:
        client = self.clients[step.connection]
        if client.has_snapshot and (step.value or step.kind in INSERTS or "nowait" in step.sql):
            return False
        return not (self.meets_stray_row_lock(step) or self.meets_kept_value(step))

    def meets_kept_value(self, step: Step) -> bool:
        writes = [Kind.UPDATE, Kind.UPSERT] + ([Kind.DELETE] if "do nothing" in step.sql else [])
        return bool(step.value) and any(it.keys(*writes) for it in self.others(step).values())

    def meets_stray_table_lock(self, step: Step) -> bool:
        """Returns whether only PostgreSQL would wait, for a transaction's plain read."""
        held = [it.step for other in self.others(step).values() for it in other.effects]
        return any(
            it.kind is Kind.READ and conflicts(step.table_mode, it.table_mode) for it in held
        )

    def meets_stray_row_lock(self, step: Step) -> bool:
        others = self.others(step).values()
        if any(reach(step) & it.stray_keys for other in others for it in other.effects):
            return True
        # A waiter that needs several locks can already have any of them.
        wanted = named_keys(step) - self.clients[step.connection].keys()
        return any(
            wanted & named_keys(it) or (step.value and step.value == it.value)
            for it in self.waiting.values()
            if reach(it) == KEYS
        )

    def accepts(self, step: Step, seen: Observation) -> bool:
        """Records a step, and returns whether Breccia must behave in the same way."""
        self.clients[step.connection].is_behind_table = self.meets_table_lock(step)
        self.waiting[step.connection] = step
        if is_deadlock(seen):
            return self.is_one_deadlock(step, seen)
        for at, answer in seen.answers.items():
            client = self.clients[at]
            has_waited = at != step.connection
            client.finish(self.waiting.pop(at), answer, has_waited)
        waiters = self.waiting.values()
        return (
            all(map(self.may_wait, waiters))
            and (len(waiters) < 2 or all(it.kind is not Kind.LOCK_TABLE for it in waiters))
            and all(self.are_ordered(*pair) for pair in combinations(waiters, 2))
            and sum(bool(reach(it)) for it in waiters) <= max(2, len({it.key for it in waiters}))
            # PostgreSQL waits for one holder at a time, so it can notice a deadlock later.
            and not on_cycles(self.possible_blockers(seen))
        )

    def meets_table_lock(self, step: Step) -> bool:
        held = [it.step for other in self.others(step).values() for it in other.effects]
        return bool(reach(step)) and any(
            it.kind is Kind.LOCK_TABLE and conflicts(it.table_mode, step.table_mode)
            for it in (*held, *self.waiting.values())
        )

    def is_one_deadlock(self, step: Step, seen: Observation) -> bool:
        waiters = self.waiting.keys()
        return (
            self.may_wait(step)
            and on_cycles(seen.blockers) == waiters
            and all(len(it & waiters) == 1 for it in self.possible_blockers(seen).values())
        )

    def possible_blockers(self, seen: Observation) -> dict[int, set[int]]:
        return {
            waiter: seen.blockers[waiter]
            | {at for at, other in self.others(step).items() if reach(step) & other.keys()}
            for waiter, step in self.waiting.items()
        }

    def may_wait(self, step: Step) -> bool:
        if step.kind is Kind.READ or step.has_several_rows:
            return False
        return step.kind not in FINDS_ROWS or not any(
            named_keys(step) & other.keys(Kind.DELETE) & other.keys(*INSERTS)
            for other in self.others(step).values()
        )

    def are_ordered(self, first: Step, second: Step) -> bool:
        """Returns whether two waiters cannot race in PostgreSQL.

        Its queue belongs to one version of a row. Inserts and holders bypass the queue, and
        `for key share` leaves it together with an update.
        """
        if not (keys := reach(first) & reach(second)):
            return True
        writes = (Kind.UPDATE, Kind.DELETE, *INSERTS)
        return not any(keys & it.keys(*writes) for it in self.clients) and all(
            it.kind in FINDS_ROWS
            and reach(it) != KEYS
            and "key share" not in it.sql
            and not self.clients[it.connection].is_behind_table
            and not keys & self.clients[it.connection].keys()
            for it in (first, second)
        )
