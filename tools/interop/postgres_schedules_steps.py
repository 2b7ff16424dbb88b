"""Seeded statements on the table `t`, for postgres_schedules.py."""

from enum import Enum
from random import Random
from typing import NamedTuple

KEYS = frozenset(range(1, 6))
ROWS = "(1, 10, 1), (2, 21, 2), (3, 30, 3)"
ROW_MODES = ("update", "no key update", "share", "key share")
# For each mode of a table lock, an X marks the modes that conflict with it, in the same order.
TABLE_MODES = {
    "access share": ".......X",
    "row share": "......XX",
    "row exclusive": "....XXXX",
    "share update exclusive": "...XXXXX",
    "share": "..XX.XXX",
    "share row exclusive": "..XXXXXX",
    "exclusive": ".XXXXXXX",
    "access exclusive": "XXXXXXXX",
}


class Kind(Enum):
    BEGIN = "begin"
    END = "end"
    SAVEPOINT = "savepoint"
    ROLLBACK_TO = "rollback to"
    LOCK_TABLE = "lock table"
    READ = "read"
    LOCK = "locking clause"
    UPDATE = "update"
    DELETE = "delete"
    INSERT = "insert"
    UPSERT = "insert on conflict"


class Step(NamedTuple):
    """A statement of one connection. The first column of any result is the primary key."""

    connection: int
    kind: Kind
    sql: str
    # The mode in which PostgreSQL locks the table.
    table_mode: str = ""
    # The primary key that the statement names. A statement without one is a scan.
    key: int | None = None
    # The unique value that the statement writes.
    value: int | None = None
    has_several_rows: bool = False


class Setup(NamedTuple):
    connections: int
    has_unique_column: bool
    uses_extended_protocol: bool
    allows_deadlock: bool

    def definition(self) -> str:
        unique = " unique" if self.has_unique_column else ""
        return f"create table t (id int primary key, n int, u int{unique})"


def conflicts(mode: str, other: str) -> bool:
    return TABLE_MODES[mode][list(TABLE_MODES).index(other)] == "X"


class Generator:
    """Proposes steps regardless of the connections' states, which the caller must check."""

    def __init__(self, seed: int) -> None:
        self.dice = Random(seed)
        self.setup = Setup(self.dice.randint(2, 4), *map(self.chance, (0.4, 0.3, 0.1)))
        self.length = self.dice.randint(6, 9) * self.setup.connections
        self.repeatable_share = self.dice.choice((0, 0, 0, 0.5))
        self.keys = self.dice.choice(([1, 1, 1, 2, 4], [1, 1, 2, 2, 3, 4, 4, 5]))
        if self.setup.allows_deadlock:
            self.keys = [1, 2]
        self.weights = {
            self.begin: 100,
            self.end: 1 if self.setup.allows_deadlock else 10,
            self.savepoint: self.dice.choice((0, 10)),
            self.lock_table: self.dice.choice((0, 0, 0, 15)),
            self.read: 5,
            self.lock: 15,
            self.update: 18,
            self.delete: 5,
            self.insert: 12,
            self.scan: self.dice.choice((0, 5, 20)),
        }

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def step(self) -> Step:
        [make] = self.dice.choices(list(self.weights), list(self.weights.values()))
        return make(self.dice.randrange(self.setup.connections))

    def begin(self, connection: int) -> Step:
        level = " isolation level repeatable read" if self.chance(self.repeatable_share) else ""
        return Step(connection, Kind.BEGIN, f"begin{level}")

    def end(self, connection: int) -> Step:
        return Step(connection, Kind.END, "commit" if self.chance(0.75) else "rollback")

    def savepoint(self, connection: int) -> Step:
        kind = self.dice.choice((Kind.SAVEPOINT, Kind.ROLLBACK_TO))
        return Step(connection, kind, f"{kind.value} s")

    def lock_table(self, connection: int) -> Step:
        mode = self.dice.choice(list(TABLE_MODES))
        sql = f"lock table t in {mode} mode{' nowait' if self.chance(0.25) else ''}"
        return Step(connection, Kind.LOCK_TABLE, sql, mode)

    def read(self, connection: int) -> Step:
        where = f" where id = {self.dice.choice(self.keys)}" if self.chance(0.5) else ""
        return Step(connection, Kind.READ, f"select * from t{where}", "access share")

    def lock(self, connection: int) -> Step:
        step = self.by_key(connection, Kind.LOCK, "select * from t", self.locking(ROW_MODES, 0.6))
        return step._replace(table_mode="row share")

    def update(self, connection: int) -> Step:
        value = self.value(0.4)
        head = f"update t set {self.increment()}{f', u = {value}' if value else ''}"
        return self.by_key(connection, Kind.UPDATE, head, self.returning())._replace(value=value)

    def delete(self, connection: int) -> Step:
        return self.by_key(connection, Kind.DELETE, "delete from t", self.returning())

    def insert(self, connection: int) -> Step:
        key, value = self.dice.choice([*self.keys, 4, 4, 4, 5]), self.value(0.7)
        add = "do update set n = t.n + excluded.n"
        actions = ["", "", "do nothing", "(id) do nothing", f"(id) {add}", f"(id) {add}"]
        action = self.dice.choice(actions + ([f"(u) {add}", "(u) do nothing"] if value else []))
        sql = f"insert into t values ({key}, {self.dice.randint(1, 40)}, {value or 'null'})"
        sql += f" on conflict {action}" if action else ""
        sql += " returning *" if "(u)" in action else self.returning()
        return Step(
            connection, Kind.UPSERT if action else Kind.INSERT, sql, "row exclusive", key, value
        )

    def scan(self, connection: int) -> Step:
        """Returns a statement that finds its rows as the worker of a queue does."""
        kind = self.dice.choice((Kind.LOCK, Kind.LOCK, Kind.UPDATE, Kind.UPDATE, Kind.DELETE))
        limit = self.dice.choice((" limit 1", " limit 1", " limit 1", " limit 2", ""))
        rows = f"from t where {self.condition()}" if self.chance(0.6) else "from t"
        rows += f" order by {self.dice.choice(('id', 'id', 'id desc', 'n, id'))}{limit}"
        step = Step(connection, kind, "", "row exclusive", has_several_rows=limit != " limit 1")
        if kind is Kind.LOCK:
            sql = f"select * {rows}{self.locking(ROW_MODES, 0.2)}"
            return step._replace(sql=sql, table_mode="row share")
        head = f"update t set {self.increment()}" if kind is Kind.UPDATE else "delete from t"
        # The subquery takes the lock that the write needs, so that the write does not wait again.
        locking = self.locking(ROW_MODES[: 2 if kind is Kind.UPDATE else 1], 0.2)
        operator = "in" if step.has_several_rows or self.chance(0.5) else "="
        sql = f"{head} where id {operator} (select id {rows}{locking}) returning *"
        return step._replace(sql=sql)

    def by_key(self, connection: int, kind: Kind, head: str, tail: str) -> Step:
        key = self.dice.choice(self.keys)
        condition = f" and {self.condition()}" if self.chance(0.3) else ""
        sql = f"{head} where id = {key}{condition}{tail}"
        return Step(connection, kind, sql, "row exclusive", key)

    def locking(self, modes: tuple[str, ...], waiting_share: float) -> str:
        policy = self.dice.choice((" nowait", " skip locked", " skip locked"))
        return f" for {self.dice.choice(modes)}{'' if self.chance(waiting_share) else policy}"

    def condition(self) -> str:
        return self.dice.choice(("n % 2 = 0", "n % 2 = 0", "n % 2 = 1", "n < 12", "n < 25"))

    def increment(self) -> str:
        """Returns an assignment that always changes the row. A shard cannot evaluate `lower`."""
        return f"n = n + {self.dice.choice(('1', '1', '2', '5', 'length(lower(id::text))'))}"

    def value(self, probability: float) -> int | None:
        is_written = self.setup.has_unique_column and self.chance(probability)
        return self.dice.choice((1, 2, 7, 7, 8)) if is_written else None

    def returning(self) -> str:
        return " returning *" if self.chance(0.5) else ""
