"""Seeded tables with a column of every type. Values are text, so that nothing rounds them."""

import json
from dataclasses import dataclass
from random import Random

Record = dict[str, str | None]

COLUMNS = {
    "id": "integer",
    "b": "boolean",
    "i": "integer",
    "n": "integer",
    "f": "float",
    "g": "float",
    "d": "decimal(9,2)",
    "e": "decimal(18,4)",
    "w": "decimal(38,6)",
    "dt": "date",
    "ts": "timestamp",
    "s": "text",
    "j": "json",
}
# The type of each column in expressions.
KINDS = {name: "text" if it == "json" else it.split("(")[0] for name, it in COLUMNS.items()}

# Different types share values, so that comparisons and joins between them find rows.
AMOUNTS = ["0.0", "1.0", "2.0", "-1.0", "0.1", "0.5", "2.5", "-2.5", "4.07", "8.2", "1.19", "100.0"]
DAYS = ["2026-03-02", "2026-03-03", "2026-01-31", "2024-02-29", "2027-01-01", "1969-12-31"]
TIMES = ["00:00:00", "00:00:00", "08:00:00", "23:59:59.999999"]
ORDINARY = {
    "boolean": ["true", "false"],
    "integer": ["0", "1", "2", "3", "-1", "-7", "8", "100"],
    "float": [*AMOUNTS, "1.005", "0.30000000000000004"],
    "decimal(9,2)": AMOUNTS,
    "decimal(18,4)": [*AMOUNTS, "1.005", "-0.0001"],
    "decimal(38,6)": [*AMOUNTS, "1.005", "2.499999"],
    "date": DAYS,
    "timestamp": [f"{day} {time}" for day in DAYS for time in TIMES],
    "text": ["", "a", "A", "ab", "a b", " a ", "a%", "a_b", "b", "é", "日本", "it's", "1", "a/1"],
    "json": ['"a"', '"XL"', "1", "2.5", "true", "[1,2]", '{"a":1}'],
}
INTEGER_BOUNDS = [2**7, 2**8, 2**16, 2**31, 2**32, 2**53 + 1, -(2**31)]
EXTREME = {
    "boolean": ["true"],
    "integer": [str(it - less) for it in INTEGER_BOUNDS for less in (0, 1)]
    + [str(2**63 - 1), str(-(2**63))] * 3,
    "float": ["-0.0", "5e-324", "1e-20", "1e20", "1.7976931348623157e308", "-1e308"]
    + ["9007199254740992.0", "9223372036854775808.0", "9999999.99"],
    "decimal(9,2)": ["9999999.99", "-9999999.99", "0.01"],
    "decimal(18,4)": ["99999999999999.9999", "-99999999999999.9999", "2147483648.0"],
    "decimal(38,6)": [sign + "9" * 32 + ".999999" for sign in ("", "-")]
    + ["0.000001", "9007199254740993.0", "9223372036854775808.0"],
    "date": ["0001-01-01", "1677-09-21", "1900-02-28", "1970-01-01", "2262-04-12", "9999-12-31"],
    "timestamp": ["0001-01-01 00:00:00", "1677-09-21 00:00:00.5", "1970-01-01 00:00:00"]
    + ["2262-04-12 00:00:00", "9999-12-31 00:00:00", "9999-12-31 23:59:59.999999"],
    "text": ["a\\b", "a\nb", '"', "😀", "\U0010ffff", "null", "a" * 13, "a" * 300 + "b"],
    "json": ['""', "[]", "9223372036854775808"],
}
# The JSON of a value that fits no numeric column.
MISFIT = '"misfit"'
KEY_PREFIXES = ["a/", "a/", "ab/", "a_b/", "a%/", "b/", "A/", "é/", "a", "", "\U0010ffff"]
# These rows are larger than the 4 MiB that a query may use on a node with the least memory.
SPILLING_ROWS = 30_000
SPILLING_TEXT_BYTES = 150


@dataclass
class Table:
    name: str
    kind: str
    partition: str
    rows: dict[str, Record]


def value(dice: Random, column_type: str, is_extreme: bool) -> str:
    return dice.choice((EXTREME if is_extreme and dice.random() < 0.4 else ORDINARY)[column_type])


def table(dice: Random, name: str, count: int, is_extreme: bool) -> Table:
    """Returns a table in which `id` is unique, and the other columns have duplicates and nulls."""
    columns: dict[str, list[str | None]] = {}
    for column, column_type in COLUMNS.items():
        values = [value(dice, column_type, is_extreme) for _ in range(dice.choice([3, 8, 30]))]
        nulls = dice.choices([0, 0.2, 0.6, 1], [6, 12, 2, 1])[0]
        columns[column] = [
            None if dice.random() < nulls else it for it in dice.choices(values, k=count)
        ]
    columns["id"] = [str(number) for number in range(count)]
    if count >= SPILLING_ROWS:
        columns["n"] = [str(dice.randrange(count)) if at % 500 else None for at in range(count)]
        columns["s"] = [
            str(dice.randrange(4 * count)).ljust(SPILLING_TEXT_BYTES, "x") for _ in range(count)
        ]
    rows = {
        f"{dice.choice(KEY_PREFIXES)}{at}": {column: it[at] for column, it in columns.items()}
        for at in range(count)
    }
    return Table(name, dice.choice(["plain", "versioned"]), dice.choice(["key", "before:/"]), rows)


def document(row: Record) -> str:
    """Returns a row as JSON. Every other row omits its nulls."""
    omits_nulls = int(row["id"] or 0) % 2
    quoted = ("date", "timestamp", "text")
    fields = (
        f'"{name}":{json.dumps(it) if it is None or COLUMNS[name] in quoted else it}'
        for name, it in row.items()
        if it is not None or not omits_nulls
    )
    return "{" + ",".join(fields) + "}"
