"""Generates writes, loads and schema changes that suit the current state of PostgreSQL's tables.

The table t1 has a random schema, t2 has an identity and serves joins, and t3 is a copy of t1. No
result depends on the order in which a server visits the rows, except for the choice of an error.
"""

import itertools
import re
import struct
from collections.abc import Callable, Iterator
from dataclasses import replace
from random import Random
from typing import NamedTuple

from postgres_queries import GRAMMAR, Typed, quoted, read_grammar
from postgres_session import Request, Result, type_name
from postgres_writes_tables import Tables
from sql_tree import NOTHING, Tree, clause, listed

# Primary keys and `numeric` with a precision reject these values as unsupported.
UNSTORABLE = re.compile(r"NaN|nfinity| BC|^12345-|^0001-")
INTEGERS = ("int2", "int4", "int8")
STRINGS = ("text", "varchar")
KEY_KINDS = (*INTEGERS, *STRINGS, "date", "timestamp", "timestamptz", "uuid")
MODIFIED_KINDS = ("varchar", "bpchar", "numeric", "time", "timestamp", "timestamptz")
# These have a meaning in keys or in the formats of `copy`, or sort next to the keys' separator.
AWKWARD_STRINGS = ["a/b", "/", "a%2Fb", "a.", "a0", "42", "\\N", "\\.", "a\tb"]
ROWS_MAX = 40
COLUMNS = """
    select attname, atttypid, attnotnull and not atthasdef,
           count(*) filter (where indisprimary) > 0, count(indrelid) > 0
    from pg_attribute left join pg_index on indrelid = attrelid and attnum = any(indkey)
    where attrelid = 't1'::regclass and attnum > 0 and not attisdropped
    group by 1, 2, 3, attnum order by attnum"""
CHECKS = "select conname from pg_constraint where conrelid = 't1'::regclass and contype = 'c'"
INDEXES = """
    select indexrelid::regclass from pg_index where indrelid = 't1'::regclass and not indisprimary"""
UNIQUE_NAMES = CHECKS.replace("'c'", "'u'")
UNIQUE_COLUMNS = """
    select string_agg(attname, ' ') from pg_index
    join pg_attribute on attrelid = indrelid and attnum = any(indkey)
    where indrelid = 't1'::regclass and indisunique and not indisprimary group by indexrelid"""


class Column(NamedTuple):
    name: str
    kind: str
    is_required: bool = False
    is_key: bool = False
    is_indexed: bool = False


def names(columns: list[Column]) -> str:
    return ", ".join(it.name for it in columns)


def fixed(kind: str, parts: list[Tree], separator: str = ", ") -> Tree:
    """Returns a sequence that is invalid without any one of its parts."""
    return Tree(kind, separator.join(["{}"] * len(parts)), tuple(parts))


class Statements(Typed):
    grammar = GRAMMAR | read_grammar("postgres_writes_grammar.txt")

    def __init__(self, dice: Random, reference: Tables, has_unique: bool = False) -> None:
        super().__init__(dice, None)
        self.reference = reference
        self.numbers = itertools.count(1)
        self.columns: list[Column] = []
        self.keys: list[Column] = []
        self.has_unique = has_unique
        self.uniques: list[list[Column]] = []
        self.rows: list[list[str | None]] = []
        # The qualifiers with which the current expression may read columns.
        self.scope: list[str] = []

    def __iter__(self) -> Iterator[Tree]:
        """Yields statements without end. The caller runs each before it asks for the next."""
        yield replace(self.expand("second table", 1), kind="create", form="identity")
        yield (last := self.create())
        while True:
            if last.kind in ("create", "alter", "index"):
                self.columns = [
                    Column(str(name), type_name(int(str(oid))), *(it == "t" for it in flags))
                    for name, oid, *flags in self.reference.texts(COLUMNS)
                ]
                self.keys = [it for it in self.columns if it.is_key]
                self.uniques = sorted(
                    [it for it in self.columns if it.name in str(found).split()]
                    for [found] in self.reference.texts(UNIQUE_COLUMNS)
                )
            weights = self.choices()
            yield (last := self.dice.choices(list(weights), list(weights.values()))[0]())
            if last.form == "create table as":
                yield Tree("drop", "drop table if exists t3")

    def choices(self) -> dict[Callable[[], Tree], int]:
        """Reads the current rows, and returns the weight of each kind of statement."""
        self.rows = sorted(self.reference.texts("select * from t1"), key=repr)
        return {
            self.insert: 30 if len(self.rows) > 4 else 120,
            self.update: 32,
            self.delete: 7 if len(self.rows) < ROWS_MAX else 200,
            self.copy: 8,
            self.alter: 8,
            self.index: 1,
            self.select: 4,
            self.other: 8,
            self.unique: (4 if self.uniques else 40) if self.has_unique else 0,
        }

    def is_unique(self, column: Column) -> bool:
        return any(column in it for it in self.uniques)

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def pick(self, *lines: str) -> str:
        return self.choose(list(lines))

    def some(self, columns: list[Column]) -> list[Column]:
        return self.dice.sample(columns, min(len(columns), self.dice.choice([1, 1, 2, 3])))

    def about(self, column: Column, symbol: str) -> str:
        return self.choose(self.grammar[symbol]).replace("COLUMN", column.name)

    def text(self, kind: str) -> str:
        if kind in STRINGS and self.chance(0.2):
            return self.dice.choice(AWKWARD_STRINGS)
        if kind in (*INTEGERS, "numeric") and self.chance(0.5):
            return str(self.dice.randrange(-3, 40))
        text = self.choose(self.grammar[f"{kind} values"])
        is_restricted = kind == "numeric" or any(it.kind == kind for it in self.keys)
        return self.text(kind) if is_restricted and UNSTORABLE.search(text) else text

    def literal(self, kind: str, text: str | None) -> Tree:
        if text is None:
            return Tree(kind, f"null::{kind}", form="null")
        if kind in INTEGERS and self.chance(0.7):
            return Tree(kind, text, value=text)
        if self.chance(0.7):
            return Tree(kind, quoted(text), form="untyped", value=text)
        return Tree(kind, f"{quoted(text)}::{kind}", value=text)

    def stored(self, columns: list[Column]) -> list[Tree]:
        """Returns a literal for each column, usually from one existing row."""
        if not self.rows or self.chance(0.12):
            return [self.literal(it.kind, self.text(it.kind)) for it in columns]
        row = dict(zip(self.columns, self.dice.choice(self.rows), strict=True))
        return [self.literal(it.kind, row[it]) for it in columns]

    def leaf(self, kind: str) -> Tree:
        columns = [it.name for it in self.columns if it.kind == kind]
        if self.scope and columns and self.chance(0.8):
            return Tree(kind, self.dice.choice(self.scope) + self.dice.choice(columns), form=kind)
        text = self.text(kind)
        return Tree(kind, f"{quoted(text)}::{kind}", value=text)

    def operand(self, symbol: str, depth: int) -> Tree:
        return self.expand(symbol, depth if self.chance(0.5) else 0)

    def expression(self, column: Column, *scope: str) -> Tree:
        self.scope = list(scope)
        return self.expand(column.kind, self.dice.choice([0, 1, 1, 1, 2]))

    def value(self, column: Column, *scope: str) -> Tree:
        """Returns something to store in a column."""
        if self.is_unique(column):
            if self.chance(0.2):
                return self.stored([column])[0]
            # PostgreSQL checks each row at once, so its outcome would depend on their order.
            scope = ()
        if self.chance(0.01 if column.is_required else 0.12):
            return Tree("value", word := self.pick("null", "default"), form=word)
        if self.chance(0.01):
            return Tree("value", self.pick("`'x';true;2.5;40000`"), form="another type")
        if column.kind in INTEGERS and self.chance(0.04):
            query = self.pick("(select `count(*) from t1;max(d) from t2`)")
            return Tree("value", query, form="subquery")
        if self.chance(0.75 if scope else 0.05):
            return self.expression(column, *scope)
        return self.literal(column.kind, self.text(column.kind))

    def condition(self) -> Tree:
        """Returns a condition that cannot fail, because its order of evaluation is undefined."""
        if self.chance(0.25):
            form = self.pick("({} `and;or;and not` {})")
            return Tree("condition", form, (self.condition(), self.condition()), form)
        column = self.dice.choice(self.columns + [it for it in self.columns if it.is_indexed])
        forms = ["COLUMN is `;not `null"]
        if column.kind != "json":
            forms += ["COLUMN `=;=;<>;is distinct from` {}", "COLUMN `<;<=;>;>=` {}"] * 2
            forms += ["COLUMN between {} and {}", "COLUMN `;;not `in ({}, {})"]
        if column.kind in STRINGS:
            forms += ["COLUMN `like;like;ilike` '`a%;a/%;%b`'"]
        if column.kind in INTEGERS:
            forms += ["COLUMN `% 2 = 0;< 2.5;> -3000000000;in (select k from t2)`"]
            forms += ["`;not `exists (select 1 from t2 where k = COLUMN)"]
        form = self.choose(forms)
        values = tuple(self.stored([column])[0] for _ in range(form.count("{}")))
        return Tree("condition", form.replace("COLUMN", f"t1.{column.name}"), values, form)

    def where(self) -> Tree:
        if not self.keys or self.chance(0.45):
            return NOTHING if self.chance(0.1) else clause("where", " where {}", self.condition())
        pairs = zip(self.keys, self.stored(self.keys), strict=True)
        parts = [Tree("condition", f"{key.name} = {{}}", (value,)) for key, value in pairs]
        if self.chance(0.25):
            parts.append(self.condition())
        return clause("by key", " where {}", listed(parts, " and "))

    def returning(self) -> Tree:
        if self.chance(0.55):
            return NOTHING
        if self.chance(0.4):
            return clause("returning *", " returning t1.*")
        parts = [
            self.output(it)
            if self.chance(0.3)
            else Tree("output", self.pick("`;;;old.;new.`") + it.name)
            for it in self.some(self.columns)
        ]
        return clause("returning", " returning {}", listed(parts))

    def output(self, column: Column) -> Tree:
        value = self.expression(column, "t1.", "old.", "new.")
        if column.kind in MODIFIED_KINDS and re.search("case|coalesce", value.sql()):
            # PostgreSQL's planner may reduce these to a column, and then reports its modifier.
            return Tree("output", "greatest({}, null)", (value,))
        return value

    def assignments(self, *scope: str) -> Tree:
        columns = self.some([it for it in self.columns if not it.is_key] or self.columns)
        if "excluded." not in scope and self.chance(0.15):
            columns = self.some(self.columns)
        # With a constant, a key collides during the statement only if it does so at its end.
        values = [self.value(it) if it.is_key else self.value(it, *scope) for it in columns]
        parts = [
            Tree("assignment", f"{it.name} = {{}}", (value,), "new key" if it.is_key else "")
            for it, value in zip(columns, values, strict=True)
        ]
        if self.chance(0.08):
            text = f"({names(columns)}) = row({{}})"
            return Tree("assignments", text, (fixed("values", values),), "row", listed(parts))
        return listed(parts)

    def targets(self) -> list[Column]:
        columns = [it for it in self.columns if self.chance(0.99 if it.is_required else 0.75)]
        if self.chance(0.2):
            self.dice.shuffle(columns)
        return columns or self.columns

    def insert(self) -> Tree:
        columns = self.targets()
        arbiter = self.dice.choice([*self.uniques, self.keys]) if self.uniques else self.keys
        conflict = self.on_conflict(arbiter) if self.chance(0.5 if arbiter else 0.03) else NOTHING
        is_ordered = self.keys or not self.uniques or conflict is NOTHING
        if self.chance(0.12) and is_ordered:
            values = fixed("values", [self.expression(it, "t1.") for it in columns])
            order = f" order by {names(self.keys)}" if self.keys else ""
            source = Tree("source", "select {} from t1{}" + order, (values, self.where()), "select")
        else:
            count = self.dice.choice([1, 1, 1, 2, 3, 5])
            chance = 0 if conflict is NOTHING else 0.6 / count
            rows = [self.row(columns, arbiter, chance) for _ in range(count)]
            source = Tree("source", "values {}", (listed(rows),))
        text = f"insert into t1 ({names(columns)}) {{}}{{}}{{}}"
        return Tree("insert", text, (source, conflict, self.returning()))

    def row(self, columns: list[Column], arbiter: list[Column], conflict_chance: float) -> Tree:
        keys = arbiter if self.chance(conflict_chance) else []
        given = dict(zip(keys, self.stored(keys), strict=True))
        values = [given.get(it) or self.value(it) for it in columns]
        return Tree("row", "({})", (fixed("values", values),))

    def on_conflict(self, arbiter: list[Column]) -> Tree:
        target = f"({names(arbiter or self.columns[:1])})"
        if self.chance(0.1):
            target = "on constraint t1_pkey"
        if self.chance(0.3) or self.keys == self.columns:
            return clause("do nothing", self.pick(f" on conflict`; {target}` do nothing"))
        where = clause("where", " where {}", self.condition()) if self.chance(0.3) else NOTHING
        text = f" on conflict {target} do update set {{}}{{}}"
        return clause("do update", text, self.assignments("t1.", "excluded."), where)

    def join(self, column: Column) -> str:
        """Returns a relation `v` and a condition, with at most one match for each row."""
        source = self.pick("select k, max(d) from t2 group by k", "values (1, 5), (2, 0), (7, -9)")
        return f"({source}) v (k, d) where v.k = t1.{column.name}{self.pick('`; % 4`')}"

    def update(self) -> Tree:
        integers = [it for it in self.columns if it.kind in INTEGERS]
        targets = [it.name for it in integers if not (it.is_key or self.is_unique(it))]
        if targets and self.chance(0.12):
            name = self.dice.choice(targets)
            assignment = self.pick(f"{name} = `;{name} + ;{name} / `v.d")
            text = f"update t1 set {assignment} from {self.join(self.dice.choice(integers))}{{}}"
            return Tree("update", text, (self.returning(),), "join")
        parts = (self.assignments("", "t1."), self.where(), self.returning())
        return Tree("update", "update t1 set {}{}{}", parts)

    def delete(self) -> Tree:
        column = self.dice.choice(self.columns)
        if column.kind in INTEGERS and self.chance(0.3):
            text = f"delete from t1 using {self.join(column)}{{}}"
            return Tree("delete", text, (self.returning(),), "join")
        return Tree("delete", "delete from t1{}{}", (self.where(), self.returning()))

    def select(self) -> Tree:
        return Tree("select", "select * from t1{}", (self.where(),))

    def copy(self) -> Tree:
        """Returns the statement followed by the lines of its input, in hexadecimal if binary."""
        columns = self.targets()
        form = self.pick("text", "csv", "binary")
        options = "" if form == "binary" else self.pick("`;;, header;, on_error ignore`")
        lines = [Tree("line", self.line(form, columns)) for _ in range(self.dice.randint(1, 4))]
        text = f"copy t1 ({names(columns)}) from stdin (format {form}{options});\n{{}}"
        return Tree("copy", text, (listed(lines, "\n"),), form + options)

    def line(self, form: str, columns: list[Column]) -> str:
        if self.chance(0.02):
            columns = columns[:-1] or columns * 2
        texts = [
            None if self.chance(0.01 if it.is_required else 0.1) else self.text(it.kind)
            for it in columns
        ]
        if form == "binary":
            return self.binary_row(columns, texts).hex()
        if self.chance(0.04):
            texts[-1] = "two\nlines"
        if form == "csv":
            return ",".join("" if it is None else csv_field(it) for it in texts)
        escapes = str.maketrans({"\\": r"\\", "\t": r"\t", "\n": r"\n"})
        return "\t".join(r"\N" if it is None else it.translate(escapes) for it in texts)

    def binary_row(self, columns: list[Column], texts: list[str | None]) -> bytes:
        casts = (
            "null" if text is None else f"{quoted(text)}::{it.kind}"
            for it, text in zip(columns, texts, strict=True)
        )
        encoded = self.reference.answer(Request(f"select {', '.join(casts)}", is_binary=True))
        assert isinstance(encoded, Result), encoded
        return struct.pack("!h", len(columns)) + b"".join(
            struct.pack("!i", -1 if it is None else len(it)) + (it or b"") for it in encoded.rows[0]
        )

    def create(self) -> Tree:
        keys = [f"c{next(self.numbers)}" for _ in range(self.dice.choice([0, 1, 1, 1, 2, 2, 3]))]
        parts = [Tree("key", f"{it} {self.choose(self.grammar['key type'])}") for it in keys]
        parts += [self.definition(it) for it in ["key type", *["type"] * self.dice.randint(1, 4)]]
        self.dice.shuffle(parts)
        if keys:
            parts.append(Tree("constraint", f"primary key ({', '.join(keys)})"))
        return Tree("create", "create table t1 ({})", (listed(parts),))

    def definition(self, symbol: str) -> Tree:
        declared = self.choose(self.grammar[symbol])
        [[oid]] = self.reference.texts(f"select '{declared}'::regtype::oid")
        column = Column(f"c{next(self.numbers)}", type_name(int(str(oid))))
        parts = [Tree("name", f"{column.name} {declared}", form=declared)]
        if self.chance(0.25):
            parts.append(clause("not null", " not null"))
        if self.chance(0.4):
            parts.append(clause("default", f" default {quoted(self.text(column.kind))}"))
        if self.has_unique and column.kind in KEY_KINDS and self.chance(0.25):
            parts.append(clause("unique", " unique"))
        if self.chance(0.2):
            parts.append(clause("check", f" {self.check(column)}"))
        return fixed("definition", parts, "")

    def check(self, column: Column) -> str:
        symbol = f"{column.kind} checks"
        text = (
            self.about(column, symbol) if symbol in self.grammar else f"{column.name} is not null"
        )
        return self.pick(f"`;constraint rule{next(self.numbers)} `") + f"check ({text})"

    def existing(self, query: str) -> str:
        found = sorted(str(name) for [name] in self.reference.texts(query))
        return self.dice.choice(found or ["t1_missing"]).removeprefix(self.reference.prefix)

    def alter(self) -> Tree:
        columns = self.some(self.columns)
        if not self.keys and all(it.kind in KEY_KINDS for it in columns):
            change = Tree("action", f"add primary key ({names(columns)})", form="primary key")
        elif self.chance(0.15):
            text = f"rename {columns[0].name} to c{next(self.numbers)}"
            change = Tree("action", text, form="rename")
        elif self.chance(0.1):
            text = f"drop constraint {self.existing(CHECKS)}"
            change = Tree("action", text, form="drop constraint")
        else:
            change = listed([self.action(it) for it in columns[:2]])
        return Tree("alter", "alter table t1 {}", (change,))

    def action(self, column: Column) -> Tree:
        if self.chance(0.25):
            return Tree("action", "add {}", (self.definition("type"),), "add column")
        alter = f"alter {column.name}"
        default = f"set default {quoted(self.text(column.kind))}"
        texts = {
            "check": f"add {self.check(column)}",
            "not null": self.pick(f"{alter} `set;drop` not null"),
            "default": f"{alter} {default if self.chance(0.7) else 'drop default'}",
        }
        if column.is_key and column.kind in INTEGERS:
            texts["key type"] = self.pick(f"{alter} type `smallint;int;bigint`")
        if not column.is_key and len(self.columns) > len(self.keys) + 2:
            texts["drop column"] = f"drop {column.name}"
        symbol = f"{column.kind} conversions"
        if not column.is_key and symbol in self.grammar and self.chance(0.5):
            texts = {symbol: f"{alter} type {self.about(column, symbol)}"}
        form = self.dice.choice(list(texts))
        return Tree("action", texts[form], form=form)

    def index(self) -> Tree:
        columns = [it for it in self.columns if not (it.is_indexed or re.search("json|]", it.kind))]
        if not columns or self.chance(0.15):
            return Tree("index", f"drop index {self.existing(INDEXES)}", form="drop")
        name = f"t1_index{next(self.numbers)}"
        return Tree("index", f"create index {name} on t1 ({names(self.some(columns))})")

    def unique(self) -> Tree:
        columns = self.some([it for it in self.columns if not re.search("json|]", it.kind)])
        if not columns or self.chance(0.3 * len(self.uniques)):
            text = f"alter table t1 drop constraint {self.existing(UNIQUE_NAMES)}"
            return Tree("alter", text, form="drop unique")
        name = f"t1_unique{next(self.numbers)}"
        if self.chance(0.3):
            text = f"create unique index {name} on t1 ({names(columns)})"
            return Tree("index", text, form="unique")
        text = self.pick(f"alter table t1 add `;constraint {name} `unique ({names(columns)})")
        return Tree("alter", text, form="unique")

    def other(self) -> Tree:
        if self.chance(0.7):
            return replace(self.expand("second table's write", 1), kind="identity")
        if self.chance(0.7):
            return Tree("mistake", self.about(self.dice.choice(self.columns), "mistake"))
        if self.chance(0.5):
            return Tree("truncate", self.pick("truncate t1`;, t2 restart identity`"))
        return Tree("create", "create table t3 as {}", (self.select(),), "create table as")


def csv_field(text: str) -> str:
    return '"' + text.replace('"', '""') + '"' if re.search(r'^$|[",\n]', text) else text
