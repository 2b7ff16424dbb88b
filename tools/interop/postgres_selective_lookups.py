"""Generates literals, and the conditions by which keys and indexes find rows."""

import functools
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from postgres_queries import quoted
from postgres_selective_tables import FAMILIES, FAMILY, Path, Table
from sql_expressions import CHOICE
from sql_tables import Record
from sql_tree import NOTHING, Tree, clause, listed

NUMBERS = ["0", "-1", "2.5", "40000", "3000000000", "99999999999999999999", "1.005"]
FLOATS = ["NaN", "Infinity", "-Infinity"]
TEXTS = ["", "a", "a ", "zz", "a" * 30]
TIMES = ["2026-03-22", "2026-03-29 02:30:00", "infinity", "-infinity"]


@dataclass(frozen=True)
class Source:
    """A reference to a table, or to a subquery with its columns."""

    alias: str
    table: Table
    # The row whose values the conditions mostly use, so that they find something together.
    anchor: Record

    def column(self, name: str) -> Tree:
        return Tree(family_of(name), f"{self.alias}.{name}", form="column")

    def sql(self) -> str:
        return f"{self.table.name} {self.alias}"


def family_of(name: str) -> str:
    return FAMILY.get(name, "text")


def unmodified(kind: str) -> str:
    """Returns the name of a type without its length or precision."""
    return "bpchar" if kind.startswith("char") else kind.partition("(")[0]


def predicate(text: str, *operands: Tree) -> Tree:
    return Tree("boolean", text, operands, text)


def where(tests: list[Tree]) -> Tree:
    return Tree("where", " where {}", (listed(tests, " and "),)) if tests else NOTHING


class Lookups:
    def __init__(self, dice: Random, tables: list[Table]) -> None:
        self.dice = dice
        self.tables = tables
        # The rows that the next statements prefer, so that reads meet earlier writes.
        self.focus: dict[str, list[Record]] = {}
        # For each literal of the current statement, a function that draws another.
        self.draws: dict[Tree, Callable[[], Tree]] = {}
        self.aliases = 0
        self.refocus()

    def refocus(self) -> None:
        self.focus = {it.name: [self.any_row(it) for _ in range(3)] for it in self.tables}

    def any_row(self, table: Table) -> Record:
        # The first rows of all tables refer to each other.
        rows = table.rows[: self.dice.choice([12, 12, 75, 75, 300, 300, 300, None])]
        return self.dice.choice(rows) if rows else table.new_row(self.dice, 0, 0)

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def choose(self, *texts: str) -> str:
        """Picks one of the texts, and one option in each of its square brackets."""
        return CHOICE.sub(lambda it: self.dice.choice(it[1].split("|")), self.dice.choice(texts))

    def source(self, table: Table | None = None) -> Source:
        table = table or self.dice.choices(self.tables, [9, 8, 3, 1])[0]
        self.aliases += 1
        focus = self.focus[table.name]
        anchor = self.dice.choice(focus) if self.chance(0.7) else self.any_row(table)
        return Source(f"t{self.aliases}", table, anchor)

    def drawn(self, draw: Callable[[], Tree]) -> Tree:
        made = draw()
        self.draws[made] = draw
        return made

    def with_other_literals(self, statement: Tree) -> Tree:
        for old in [it for it in dict.fromkeys(statement.walk()) if it in self.draws]:
            statement = statement.substitute(old, self.drawn(self.draws[old]))
        return statement

    def count(self, *choices: int) -> Tree:
        return self.drawn(lambda: self.literal("int8", str(self.dice.choice(choices))))

    def literal(self, kind: str, value: str | None) -> Tree:
        kind = unmodified(kind)
        if value is None:
            return Tree(kind, "null", form="null")
        if kind.startswith("int") or kind == "numeric":
            return Tree(kind, value, form="number", value=value)
        if self.chance(0.7):
            return Tree(kind, quoted(value), form="untyped", value=value)
        return Tree(kind, f"{quoted(value)}::{kind}", form=f"{kind} literal", value=value)

    def value(self, source: Source, name: str, is_anchored: bool = True) -> Tree:
        """Returns a literal for a column. Its first value is mostly the anchor's."""
        anchors = [source.anchor] if is_anchored else []

        def draw() -> Tree:
            row = anchors.pop() if anchors else self.any_row(source.table)
            if self.chance(0.1):
                return self.foreign_value(source, name, row[name])
            return self.literal(source.table.types[name], row[name])

        return self.drawn(draw)

    def foreign_value(self, source: Source, name: str, stored: str | None) -> Tree:
        """Returns a literal of another type, or one that the column cannot store."""
        match family_of(name):
            case "number":
                kind = self.choose("[numeric|numeric|float8]")
                unusual = self.dice.choice(NUMBERS + FLOATS * (kind == "float8"))
                near = stored and self.choose(stored, f"{float(stored) + 0.5}", f"{float(stored)}")
                value = near if near and self.chance(0.6) else unusual
            case "text":
                kind = self.choose("[text|varchar|bpchar]")
                value = self.choose(*TEXTS, stored or "", f"{stored} ")
            case "time":
                kind = self.choose("[date|timestamp|timestamptz]")
                value = self.choose(*TIMES, *[stored or TIMES[0]] * 4)
            case _:
                return self.literal(source.table.types[name], None)
        if kind == "numeric":
            return self.literal(kind, value)
        return Tree(kind, f"{quoted(value)}::{kind}", form=f"{kind} literal", value=value)

    def partner(self, name: str, outer: list[Source]) -> Tree | None:
        """Returns a column of an outer table that can equal this one."""
        other = self.dice.choice(outer)
        names = FAMILIES[family_of(name)]
        likely = ["r", "r", "id", "up", "a"] if family_of(name) == "number" else [name]
        choices = [it for it in names + likely * 3 if it in other.table.types]
        if not choices:
            return None
        column = other.column(self.dice.choice(choices))
        if column.kind == "number" and self.chance(0.1):
            text = self.choose("({} [+|-] 1)", "coalesce({}, 1)")
            return Tree("number", text, (column,), text)
        return column

    def equality(self, source: Source, name: str) -> Tree:
        column = source.column(name)
        if source.anchor[name] is None and self.chance(0.7):
            return predicate("{} is null", column)
        first = self.value(source, name)
        if self.chance(0.65):
            return predicate(self.choose("{0} = {1}", "{0} = {1}", "{1} = {0}"), column, first)
        others = [self.value(source, name, False) for _ in range(self.dice.choice([1, 2, 6]))]
        if self.chance(0.2):
            return predicate("({0} = {1} or {0} = {2})", column, first, others[0])
        if self.chance(0.2):
            text = f"{{}} = any(array[{{}}]::{unmodified(source.table.types[name])}[])"
            return predicate(text, column, listed([first, *others]))
        return predicate("{} in ({})", column, listed([first, *others]))

    def bounds(self, source: Source, name: str, is_closed: bool) -> Tree:
        column = source.column(name)
        stored = source.anchor[name]
        if family_of(name) == "text" and stored and self.chance(0.5):
            prefix = stored[: self.dice.choice([2, 3, 9])].replace("%", "\\%")
            return predicate("{} like {}", column, self.literal("text", f"{prefix}%"))
        low = self.value(source, name)
        if not is_closed and self.chance(0.6):
            return predicate(self.choose("{} [<|<=|>|>=] {}"), column, low)
        high = self.value(source, name, False)
        if family_of(name) == "number" and stored:
            start = int(float(stored))
            high = self.count(start - 1, start, start + 3, start + 3, start + 20, start + 150)
        text = self.choose("{0} between {1} and {2}", "{0} >[|=] {1} and {0} <[|=] {2}")
        return predicate(f"({text})", column, low, high)

    def filter(self, source: Source, outer: list[Source]) -> Tree:
        """Returns a condition on any column."""
        name = self.dice.choice(source.table.columns())
        column = source.column(name)
        if outer and self.chance(0.3) and (other := self.partner(name, outer)):
            return predicate(self.choose("{} [<|<>|>=|is distinct from] {}"), column, other)
        if self.chance(0.15):
            text = self.choose("[||not ]({} or {})")
            return predicate(text, self.filter(source, outer), self.filter(source, outer))
        if self.chance(0.25):
            return predicate(self.choose("{} is [|not |not ]null"), column)
        if self.chance(0.15):
            values = [self.value(source, name, False) for _ in range(2)]
            return predicate("{} not in ({})", column, listed(values))
        return predicate(self.choose("{} [<=|>=|<>|<|>] {}"), column, self.value(source, name))

    def lookup(self, source: Source, outer: list[Source]) -> tuple[list[Tree], Path]:
        """Returns selective conditions, and the further columns of their key or index."""
        path = self.dice.choice(source.table.paths())
        fixed = self.dice.randint(0 if not outer and self.chance(0.3) else 1, len(path))
        tests = []
        for at, name in enumerate(path[:fixed]):
            other = self.partner(name, outer) if outer and (at == 0 or self.chance(0.4)) else None
            tests.append(
                predicate("{} = {}", source.column(name), other)
                if other
                else self.equality(source, name)
            )
        rest = path[fixed:]
        if rest and (not tests or self.chance(0.3)):
            tests.append(self.bounds(source, rest[0], is_closed=not tests))
        if self.chance(0.25):
            tests.append(self.filter(source, outer))
        return tests, rest

    def sort_keys(self, source: Source, preferred: Path) -> list[str]:
        names = list(preferred[: self.dice.randint(1, 3)])
        if not names or self.chance(0.2):
            names = self.dice.sample(source.table.columns(), self.dice.randint(1, 2))
        return [f"{source.alias}.{name}" for name in names]

    def order(self, keys: list[str], counts: tuple[int, ...] = (0, 1, 1, 2, 3, 5, 20, 50)) -> Tree:
        """Returns an order, with a limit unless `counts` is empty."""
        shared = self.choose("[|| desc]")
        direction = functools.partial(self.choose, "[| desc][|| nulls first| nulls last]")
        text = ", ".join(key + (direction() if self.chance(0.15) else shared) for key in keys)
        if not counts:
            return clause("order", f" order by {text}")
        if self.chance(0.25):
            offset = self.count(0, 1, 2, 7)
            return clause(
                "order", f" order by {text} limit {{}} offset {{}}", self.count(*counts), offset
            )
        return clause("order", f" order by {text} limit {{}}", self.count(*counts))
