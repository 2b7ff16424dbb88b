"""Generates queries around typed expressions, and turns any generated query into a request."""

import re
from dataclasses import replace
from pathlib import Path
from random import Random

from postgres_session import TYPES, Parameter, Request
from sql_tree import Tree

CHOICE = re.compile(r"`(.*?)`")
SYMBOL = re.compile(r"<([A-Za-z]\w*(?:\[\])?)>")
# `sql_queries` uses the JSON column as text.
JSON_COLUMN = re.compile(r"(x\d+\.)?j")
# Queries in which the expression {0} is a key or an argument of an aggregate.
KEY_USES = [
    "select id from {1} order by {0}`; desc``;; nulls first; nulls last`, id",
    "select min(id), count(*) from {1} group by {0}",
    "select count(distinct {0}), count({0}) from {1}",
    "select id, rank() over (order by {0}), count(*) over (partition by {0}) from {1}",
    "select `array_agg;json_agg;jsonb_agg`({0} order by id) from {1}",
    "select id, `lag;first_value`({0}) over (order by id) from {1}",
    "with k as (select id, {0} as v from {1}) select a.id, z.id from k a join k z on a.v `=;=;<` z.v",
]


def read_grammar(file: str) -> dict[str, list[str]]:
    grammar: dict[str, list[str]] = {}
    for block in Path(__file__).with_name(file).read_text("utf-8").split("\n\n"):
        if lines := [it.strip() for it in block.splitlines() if not it.startswith("#")]:
            for name in lines[0].removesuffix(":").split(", "):
                grammar.setdefault(name, []).extend(lines[1:])
    return grammar


GRAMMAR = read_grammar("postgres_grammar.txt")


def request_of(query: Tree, binds: bool, is_binary: bool) -> Request:
    """Returns the SQL of a query. If it `binds`, parameters take the place of its literals."""
    bound = list(dict.fromkeys(it for it in query.walk() if binds and it.value is not None))

    def spell(part: Tree) -> str:
        if part in bound:
            return f"${bound.index(part) + 1}"
        if part.form == "float literal":
            return f"float8 '{part.value}'"
        if not query.kind.startswith("expression") and JSON_COLUMN.fullmatch(part.text):
            return f"cast({part.text} as text)"
        return part.text

    parameters = (
        Parameter("" if it.form == "untyped" else TYPES.get(it.kind, it.kind), it.value or "")
        for it in bound
    )
    return Request(query.sql(spell), tuple(parameters), is_binary)


def parts_of(query: Tree) -> list[Tree]:
    """Returns a query for each subexpression of a query from `Typed`, with the shortest first."""
    if not query.kind.startswith("expression"):
        return []
    value, *table = query.children
    text = "select {} from {}" if table else "select {}"
    parts = (it for it in value.walk() if f"{it.kind} values" in GRAMMAR)
    return sorted(
        (Tree(query.kind, text, (it, *table)) for it in parts), key=lambda it: len(it.sql())
    )


class Typed:
    """Generates a query around one expression of postgres_grammar.txt, over a table or without."""

    grammar = GRAMMAR

    def __init__(self, dice: Random, table: str | None) -> None:
        self.dice = dice
        self.table = table

    def statement(self) -> Tree:
        depth = self.dice.choice([1, 1, 2, 2, 3])
        if not self.table:
            return Tree("expression", "select {}", (self.expand("result", depth),))
        symbol, text = self.dice.choices(
            [
                ("result", "select id, {0} from {1}"),
                ("bool", "select id from {1} where {0}"),
                ("any", self.choose(KEY_USES)),
            ],
            [6, 2, 2],
        )[0]
        value = self.expand(symbol, depth)
        if not any(part.form.endswith(" column") for part in value.walk()):
            return self.statement()
        return Tree("expression over columns", text, (value, Tree("table", self.table)), text)

    def choose(self, lines: list[str]) -> str:
        return CHOICE.sub(lambda it: self.dice.choice(it[1].split(";")), self.dice.choice(lines))

    def expand(self, symbol: str, depth: int) -> Tree:
        is_type = f"{symbol} values" in self.grammar
        if is_type and depth <= 0:
            return self.leaf(symbol)
        is_generic = is_type and self.dice.random() < 0.08
        form = self.choose(self.grammar["every type" if is_generic else symbol]).replace(
            "SELF", symbol
        )
        if "<T>" in form:
            form = form.replace("<T>", self.choose(self.grammar["any"]))
        if alias := SYMBOL.fullmatch(form):
            return self.expand(alias[1], depth)
        children = tuple(self.operand(name, depth - 1) for name in SYMBOL.findall(form))
        text = SYMBOL.sub("{}", form.replace("{", "{{").replace("}", "}}")) if children else form
        return Tree(symbol, text, children, form, self.leaf(symbol) if is_type else None)

    def operand(self, symbol: str, depth: int) -> Tree:
        made = self.expand(symbol, depth if self.dice.random() < 0.6 else 0)
        if made.value is not None and self.dice.random() < 0.06:
            return replace(made, text=quoted(made.value), form="untyped", fallback=made)
        return made

    def leaf(self, kind: str) -> Tree:
        columns = self.grammar.get(f"{kind} columns")
        if self.table and columns and self.dice.random() < 0.7:
            return Tree(kind, self.choose(columns), form=f"{kind} column")
        if self.dice.random() < 0.03:
            return Tree(kind, f"null::{kind}", form="null")
        value = self.choose(self.grammar[f"{kind} values"])
        is_bare = kind in ("int4", "numeric") and re.fullmatch(r"\d+(\.\d+)?", value)
        text = (
            value
            if is_bare and ("." in value) == (kind == "numeric")
            else f"{quoted(value)}::{kind}"
        )
        return Tree(kind, text, form=f"{kind} literal", value=value)


def quoted(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"
