"""Seeded tables with keys, unique constraints and indexes, for postgres_selective.py.

All tables have the same columns. Their values derive from small numbers, so that they match across
columns, types and tables. `id` is unique and never changes, which makes any order total.
"""

import datetime
import json
import uuid
from dataclasses import dataclass
from random import Random

from sql_tables import Record

Path = tuple[str, ...]

# The budget of the row executor.
ROWS_MAX = 4096
BYTES_MAX = 1 << 20
ROUNDS_MAX = 24

FAMILIES = {
    "number": ["id", "a", "b", "r", "up", "n", "f"],
    "text": ["s", "code", "c", "k"],
    "time": ["d", "ts"],
    "uuid": ["u"],
    "bool": ["flag"],
}
FAMILY = {name: family for family, names in FAMILIES.items() for name in names}
# The types from which a typed table chooses. An untyped table has the last, or UNTYPED's.
TYPES = {
    "id": ["int4", "int8"],
    "a": ["int4", "int8"],
    "b": ["int2", "int8"],
    "r": ["int4", "int8"],
    "up": ["int8"],
    "n": ["numeric(9,2)"],
    "f": ["float8"],
    "s": ["varchar(20)", "text"],
    "code": ["varchar(20)", "text"],
    "c": ["char(8)", "text"],
    "k": ["text"],
    "d": ["date"],
    "ts": ["timestamptz", "timestamp"],
    "u": ["uuid"],
    "flag": ["bool"],
    "pad": ["text"],
}
UNTYPED = {"int8": "integer", "numeric(9,2)": "decimal(9,2)", "float8": "float", "bool": "boolean"}
KEYS = [("id",)] * 3 + [("a", "b")] * 3 + [("s", "id"), ("d", "a", "b"), ("a", "k"), ("u",), ()]
UNIQUES = [("id",), ("code",), ("u",), ("a", "b"), ("r", "code")]
INDEXES = [
    *[("r",), ("up",), ("s",), ("n",), ("c",), ("f",), ("d",), ("a",), ("id",), ("a", "ts")],
    *[("r", "n"), ("s", "d"), ("flag", "ts"), ("r", "s", "b"), ("ts", "r")],
]
WORDS = ["", "a", "a/", "a b", "A", "é", "it's", "a%", "a_", "b"]
# In a large table, this value of `a` has about as many rows as the budget.
CROWDED = -9
PAD_BYTES = 400
FIRST_DAY = datetime.date(2026, 3, 20)


@dataclass
class Table:
    name: str
    types: dict[str, str]
    key: Path
    uniques: list[Path]
    indexes: list[Path]
    is_typed: bool
    # The lowest `id`, which all tables of a round share.
    base: int
    # The rows at the start of the round.
    rows: list[Record]

    def paths(self) -> list[Path]:
        return [it for it in [self.key] * 3 + self.uniques + self.indexes if it]

    def columns(self) -> list[str]:
        return [name for name in self.types if name != "pad"]

    def definitions(self, is_reference: bool) -> list[str]:
        parts = [f"{name} {it}" for name, it in self.types.items()]
        parts += [f"primary key ({', '.join(self.key)})"] if self.key else []
        parts += [f"unique ({', '.join(it)})" for it in self.uniques]
        create = f"create {'temp ' * is_reference}table {self.name} ({', '.join(parts)})"
        return [create, *(f"create index on {self.name} ({', '.join(it)})" for it in self.indexes)]

    def declared(self) -> dict[str, str]:
        """Returns the columns of an untyped table, with the names of Breccia's types."""
        return {name: UNTYPED.get(it, it) for name, it in self.types.items() if name != "_key"}

    def document(self, row: Record) -> str:
        bare = UNTYPED.values()
        types = self.declared()
        fields = (
            f'"{name}":{it if types[name] in bare else json.dumps(it)}'
            for name, it in row.items()
            if name in types and it is not None
        )
        return "{" + ",".join(fields) + "}"

    def new_row(self, dice: Random, number: int, count: int, group: int = 3) -> Record:
        """Returns the row with this number, in a table of `count` rows."""

        def rank() -> int:
            return dice.randrange(max(3, count // 4)) if dice.random() < 0.7 else number % 500

        day = FIRST_DAY + datetime.timedelta(rank())
        row: Record = {
            "id": str(self.base + number),
            "a": str(self.base + number // group),
            "b": str(number % group),
            "r": str(self.base + rank()),
            "up": str(self.base + number - dice.choice([1] * 19 + [2])),
            "n": f"{self.base + rank()}.{dice.choice(['00', '00', '00', '50', '01'])}",
            "f": f"{self.base + rank()}.{dice.choice([0, 0, 0, 5])}",
            "s": word(rank()),
            "code": word(number),
            "c": word(rank()),
            "k": word(number),
            "_key": f"{word(number // group)}/{number}",
            "d": str(FIRST_DAY + datetime.timedelta(rank())),
            "ts": f"{day} {dice.choice(['00:00:00', '00:00:00', '08:30:00.25'])}",
            "u": str(uuid.UUID(int=number * 0x9E3779B97F4A7C15F39CC0605CEDC835 % 2**128)),
            "flag": dice.choice(["true", "false"]),
            "pad": "x" * PAD_BYTES,
        }
        required = {"id", "a", "b", "pad", *self.key}
        return {
            name: None if name not in required and dice.random() < 0.12 else row[name]
            for name in self.types
        }


def word(number: int) -> str:
    return f"{WORDS[number % len(WORDS)]}{number // len(WORDS) or ''}"


def table(dice: Random, name: str, count: int, base: int, is_typed: bool) -> Table:
    if is_typed:
        types = {name: dice.choice(choices) for name, choices in TYPES.items()}
        key = dice.choice(KEYS)
        uniques = [it for it in dice.sample(UNIQUES, 2) if it != key]
    else:
        types = {"_key": "text"} | {name: it[-1] for name, it in TYPES.items() if name != "u"}
        key = ("_key",)
        uniques = []
    indexes = dice.sample([it for it in INDEXES if it not in (key, *uniques)], 3)
    if count > ROWS_MAX:
        # The queries around the budget need a path that begins with each of these.
        firsts = {it[0] for it in (key, *uniques, *indexes) if it}
        indexes += [(it,) for it in ("id", "a") if it not in firsts]
    made = Table(name, types, key, uniques, indexes, is_typed, base, [])
    group = dice.choice([1, 3, 8])
    made.rows = [made.new_row(dice, number, count, group) for number in range(count)]
    if count > ROWS_MAX:
        for position, row in enumerate(made.rows[-ROWS_MAX - dice.randint(-1, 1) :]):
            row |= {"a": str(CROWDED), "b": str(position)}
    return made


def tables(dice: Random, seed: int) -> list[Table]:
    """Returns a large, a medium, a small and an empty table."""
    base = dice.choice([-3, 0, 1, 1000, 130_000])
    counts = {"large": ROWS_MAX + 400, "medium": 300, "small": dice.choice([1, 12, 12]), "empty": 0}
    return [
        table(dice, f"{name}{seed}", count, base, is_typed=dice.random() < 0.75)
        for name, count in counts.items()
    ]
