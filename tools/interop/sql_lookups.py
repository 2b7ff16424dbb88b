"""Generates indexes, the queries that they can serve, and writes between them."""

from dataclasses import replace
from random import Random

import sql_tables
from sql_expressions import Expressions, literal
from sql_tables import COLUMNS, KEY_PREFIXES, KINDS, MISFIT, Table
from sql_tree import NOTHING, Tree, clause, listed

Index = tuple[str, ...]

INDEXES_MAX = 8
INDEXABLE = [name for name, kind in COLUMNS.items() if kind != "json"]
# Lookups never name this column, so they must return the rows in which it does not fit its type.
MISFIT_COLUMN = "g"
READABLE = [name for name in ["_key", *COLUMNS] if name != MISFIT_COLUMN]
# An index keeps the first 256 bytes of a text.
LONG_TEXTS = ["a" * length + end for length in (255, 256, 300) for end in ("", "b", "é")]


def random_indexes(dice: Random) -> list[Index]:
    """Returns indexes that each begin with another column."""
    indexes = []
    for first in dice.sample(INDEXABLE, INDEXES_MAX):
        others = [name for name in INDEXABLE if name != first]
        indexes.append((first, *dice.sample(others, dice.choice([0, 0, 1, 1, 2, 3]))))
    return indexes


def twin_of(table: Table) -> Table:
    """Returns the table that has the same rows, and indexes."""
    return replace(table, name=f"{table.name}_indexed")


def on_twins(query: Tree) -> Tree:
    for part in {it for it in query.walk() if it.kind == "table"}:
        query = query.substitute(part, replace(part, text=f"{part.text}_indexed"))
    return query


def column_named(name: str) -> Tree:
    return Tree(KINDS.get(name, "text"), name, form=KINDS.get(name, "key"))


def predicate(text: str, *operands: Tree) -> Tree:
    return Tree("boolean", text, operands, text)


class Lookups(Expressions):
    """Generates one query or write. Most values come from one row, so that a query finds rows."""

    def __init__(self, dice: Random, is_extreme: bool, table: Table) -> None:
        super().__init__(dice, is_extreme)
        self.table = table
        self.row_key = dice.choice(list(table.rows))

    def write(self) -> str:
        """Inserts, changes or deletes a row of the table, and returns its key."""
        rows = self.table.rows
        key = self.row_key
        if len(rows) > 1 and self.chance(0.2):
            del rows[key]
            return key
        row = dict(rows[key])
        for name in self.dice.sample(list(COLUMNS), self.dice.randint(0, 5)):
            value = sql_tables.value(self.dice, COLUMNS[name], self.is_extreme)
            row[name] = None if self.chance(0.2) else value
        if self.chance(0.2):
            row["s"] = self.dice.choice(LONG_TEXTS)
        if self.chance(0.1):
            row[MISFIT_COLUMN] = MISFIT
        if self.chance(0.3):
            key = f"{self.dice.choice(KEY_PREFIXES)}{self.dice.randrange(2 * len(rows))}"
        rows[key] = row
        return key

    def statement(self, index: Index) -> Tree:
        names = [name for name in index if name in READABLE]
        if not names or self.chance(0.1):
            return self.select("lookup by key", [self.equality("_key")], NOTHING)
        fixed = self.dice.randrange(len(names))
        tests = [self.equality(name) for name in names[:fixed]]
        rest = names[fixed : self.dice.randint(fixed + 1, len(names))]
        kind = self.choose("lookup by value", "top-N query", "paging query")
        if kind == "paging query":
            is_descending = self.chance(0.4)
            tests.append(self.after([*rest, "_key"], "<" if is_descending else ">"))
            keys = [name + (" desc" if is_descending else "") for name in [*rest, "_key"]]
            return self.select(kind, tests, self.order(keys))
        if kind == "lookup by value" or self.chance(0.4):
            tests.append(self.test(rest[0]))
        keys = [name + self.direction() for name in [*rest, "_key"]]
        return self.select(kind, tests, self.order(keys) if kind == "top-N query" else NOTHING)

    def select(self, kind: str, tests: list[Tree], order: Tree) -> Tree:
        if self.chance(0.3):
            tests = [*tests, self.test(self.dice.choice(READABLE))]
        where = clause("where", " where {}", listed(tests, " and ")) if tests else NOTHING
        names = dict.fromkeys(["_key", *self.dice.sample(READABLE, 2)])
        items = listed([column_named(name) for name in names])
        if order is NOTHING and self.chance(0.1):
            items = Tree("count", "count(*)", form="count")
        parts = (items, Tree("table", self.table.name), where, order)
        return Tree(kind, "select {} from {}{}{}", parts)

    def order(self, keys: list[str]) -> Tree:
        limit = self.choose("limit [0|1|1|2|3|5|20|20|200][||| offset 1| offset 7]")
        return clause("order", f" order by {', '.join(keys)} {limit}")

    def stored(self, name: str, key: str) -> Tree:
        """Returns the value of a row as a literal, or a random one in place of a null."""
        kind = column_named(name).kind
        value = self.table.rows[key].get(name, key)
        # With 38 digits, a literal has no common type with most other numbers.
        if value is None or (kind == "decimal" and len(value) > 30):
            return self.constant(kind)
        return literal(kind, value)

    def value(self, name: str) -> Tree:
        if self.chance(0.12):
            return self.constant(self.comparable(column_named(name).kind))
        key = self.row_key if self.chance(0.7) else self.dice.choice(list(self.table.rows))
        stored = self.table.rows[key].get(name)
        if stored and self.chance(0.1) and not self.is_extreme:
            # The command line sends every parameter as text.
            return literal("text", stored)
        return self.stored(name, key)

    def filled(self, name: str, *texts: str) -> Tree:
        text = self.choose(*texts)
        values = [self.value(name) for _ in range(text.count("{}") - 1)]
        return predicate(text, column_named(name), *values)

    def equality(self, name: str) -> Tree:
        if self.table.rows[self.row_key].get(name, "") is None:
            return self.filled(name, "{} is null")
        return self.filled(name, "{} = {}", "{} = {}", "{} in ({}, {}[|, {}, {}][||||, null])")

    def test(self, name: str) -> Tree:
        column = column_named(name)
        if self.chance(0.2):
            text = self.choose("[||||not ]({} [and|or] {})")
            return predicate(text, self.test(name), self.test(name))
        if column.kind == "text" and self.chance(0.4):
            prefix = (self.value(name).value or "")[: self.dice.choice([0, 1, 2, 256, 280])]
            if "\\" in prefix or self.chance(0.5):
                return predicate("starts_with({}, {})", column, literal("text", prefix))
            return predicate("{} like {}", column, literal("text", prefix + "%"))
        if self.chance(0.3):
            return self.equality(name)
        if self.chance(0.15):
            return predicate(self.choose("{} [=|<|<=|>|>=] {}"), self.value(name), column)
        if self.chance(0.15):
            return self.filled(name, "{} is [|not ]null", "{} <> {}", "{} not in ({}, {})")
        return self.filled(name, "{} [<|<=|>|>=] {}", "{} [<|<=|>|>=] {}", "{} between {} and {}")

    def after(self, names: list[str], operator: str) -> Tree:
        """Returns the condition for the rows that follow the chosen one."""
        operands = (column_named(names[0]), self.stored(names[0], self.row_key))
        values = [self.table.rows[self.row_key].get(name, "") for name in names]
        if len(names) > 1 and None not in values and not self.is_extreme and self.chance(0.3):
            # DuckDB orders the nulls in a tuple, whereas Breccia follows PostgreSQL.
            guard = " and ".join(f"{name} is not null" for name in names)
            text = f"({guard} and ({', '.join(names)}) {operator} ({{}}))"
            row = [self.stored(name, self.row_key) for name in names]
            return Tree(
                "boolean", text, (Tree("row", ", ".join("{}" for _ in row), tuple(row)),), "tuple"
            )
        if len(names) == 1:
            return predicate(f"{{}} {operator} {{}}", *operands)
        text = self.choose(
            f"({{0}} {operator} {{1}} or ({{0}} = {{1}} and {{2}}))",
            f"({{0}} {operator}= {{1}} and ({{0}} {operator} {{1}} or {{2}}))",
        )
        return predicate(text, *operands, self.after(names[1:], operator))
