"""Generates typed expressions over the columns that are in scope."""

import re
from collections.abc import Sequence
from dataclasses import replace
from random import Random

import sql_forms as forms
import sql_tables as tables
from sql_tree import NOTHING, Tree, clause, listed

Scope = Sequence[Tree]

CHOICE = re.compile(r"\[(.*?)\]")
OPERAND = re.compile(r"\{([A-Za-z])\}")
SQL_TYPES = {"integer": "bigint", "float": "double precision", "text": "varchar", "json": "varchar"}


def literal(kind: str, value: str) -> Tree:
    text = value
    if kind == "text":
        text = "'" + value.replace("'", "''") + "'"
    elif kind in forms.MOMENTS:
        text = f"{kind} '{value}'"
    elif kind == "float" and "e" not in value:
        text = f"{value}e0"
    return Tree(kind, text, form=f"{kind} literal", value=value)


def family_of(kind: str) -> list[str]:
    return next((family for family in forms.FAMILIES if kind in family), [kind])


class Expressions:
    """The databases may evaluate different rows, so an error in only one of them proves nothing.

    With extreme values, only `instance` therefore returns expressions that can fail.
    """

    def __init__(self, dice: Random, is_extreme: bool) -> None:
        self.dice = dice
        self.is_extreme = is_extreme

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def choose(self, *texts: str) -> str:
        """Picks one of the texts, and makes its choices."""
        return CHOICE.sub(lambda it: self.dice.choice(it[1].split("|")), self.dice.choice(texts))

    def any_type(self) -> str:
        return self.dice.choice(self.dice.choice(forms.FAMILIES))

    def comparable(self, kind: str) -> str:
        return kind if self.chance(0.5) else self.dice.choice(family_of(kind))

    def narrower(self, kind: str) -> str:
        family = family_of(kind)
        return self.dice.choice([kind, *family[: family.index(kind) + 1]])

    def constant(self, kind: str) -> Tree:
        column_type = "decimal(18,4)" if kind == "decimal" else kind
        if self.chance(0.04):
            return Tree(kind, f"cast(null as {SQL_TYPES.get(kind, column_type)})", form="null")
        if kind == "float" and self.is_extreme and self.chance(0.1):
            return Tree(
                kind, self.choose("cast('[NaN|inf|-inf]' as double precision)"), form="not finite"
            )
        return literal(kind, tables.value(self.dice, column_type, self.is_extreme))

    def column(self, kind: str, scope: Scope) -> Tree:
        columns = [it for it in scope if it.kind == kind]
        return self.dice.choice(columns) if columns else self.constant(kind)

    def expression(self, kind: str, scope: Scope, depth: int) -> Tree:
        if depth <= 0 or self.chance(0.05 if kind == "boolean" else 0.3):
            return self.constant(kind) if self.chance(0.12) else self.column(kind, scope)
        choices = forms.OF_ANY_TYPE if self.chance(0.2) else forms.SCALARS[kind]
        made = self.instance(kind, self.safe(choices), scope, depth - 1)
        return replace(made, fallback=self.column(kind, scope))

    def safe(self, choices: list[str]) -> list[str]:
        return [it for it in choices if it[0] != "!"] if self.is_extreme else choices

    def instance(self, kind: str, choices: list[str], scope: Scope, depth: int) -> Tree:
        """Picks one of the forms, and generates its operands."""
        form = self.choose(*choices).lstrip("!")
        compared = self.dice.choice(scope).kind if scope else self.any_type()

        def operand(letter: str) -> Tree:
            match letter.upper():
                case "R":
                    wanted = kind
                case "L":
                    wanted = self.narrower(kind)
                case "X":
                    wanted = self.comparable(compared)
                case other:
                    wanted = self.dice.choice(forms.LETTERS[other])
            if letter.islower():
                return self.constant(wanted)
            return self.expression(wanted, scope, depth)

        return Tree(kind, OPERAND.sub("{}", form), tuple(map(operand, OPERAND.findall(form))), form)

    def condition(self, scope: Scope) -> Tree:
        if self.chance(0.2):
            return self.restrictions(self.key(scope))
        return self.expression("boolean", scope, self.dice.choice([1, 1, 2]))

    def restrictions(self, column: Tree) -> Tree:
        """Returns several conditions on one value, which an optimizer merges."""
        return self.combined([self.restriction(column) for _ in range(self.dice.randint(1, 3))])

    def restriction(self, column: Tree) -> Tree:
        text = self.choose(
            f"({{}} {forms.COMPARE} {{}})",
            "({} [|not ]in ({}, {}[|, {}, {}][|||, null]))",
            "({} [|not ]between {} and {})",
        )
        values = [self.constant(self.comparable(column.kind)) for _ in range(text.count("{}") - 1)]
        return Tree("boolean", text, (column, *values), text)

    def combined(self, conditions: list[Tree]) -> Tree:
        result = conditions[0]
        for other in conditions[1:]:
            text = self.choose("([||||not ]({} [and|or] {}))")
            result = Tree("boolean", text, (result, other), text)
        return result

    def key(self, scope: Scope) -> Tree:
        """Returns something to sort or group by, but no literal, which would be a position."""
        column = self.dice.choice(scope)
        made = self.expression(column.kind, scope, 1) if self.chance(0.3) else column
        return made if any(part in scope for part in made.walk()) else column

    def direction(self) -> str:
        return self.choose("[| desc][|| nulls first| nulls last]")

    def sort_keys(self, scope: Scope) -> Tree:
        keys = [self.key(scope) for _ in range(self.dice.randint(1, 2))]
        return listed([Tree("sort key", "{}" + self.direction(), (key,)) for key in keys])

    def aggregate(self, kind: str, scope: Scope) -> Tree:
        call = self.instance(kind, self.safe(forms.AGGREGATES[kind]), scope, self.chance(0.3))
        if self.chance(0.15):
            return Tree(kind, "{} filter (where {})", (call, self.condition(scope)), "filter")
        return call

    def ordered_aggregate(self, kind: str, scope: Scope) -> Tree:
        text = "(array_agg({0} order by {1}, {0}))[1]"
        if kind == "text":
            text = self.dice.choice([text, "string_agg({0}, ',' order by {1}, {0})"])
        value = self.column(kind, scope)
        if value not in scope:
            return self.aggregate(kind, scope)
        return Tree(kind, text, (value, self.sort_keys(scope)), text)

    def window(self, kind: str, scope: Scope, unique: str) -> Tree:
        """`unique` lists columns that order the rows completely, if there are any."""
        order, frame = clause("window order", " order by {}", self.sort_keys(scope)), ""
        if unique and self.chance(0.55):
            ties = clause("window keys", "{}, ", self.sort_keys(scope))
            order = Tree("total order", f" order by {{}}{unique}", (ties,))
            if self.chance(0.4):
                choices = forms.NEIGHBORS + (forms.NUMBERINGS if kind == "integer" else [])
                call = self.instance(kind, choices, scope, 0)
            else:
                position = self.instance(kind, forms.POSITIONS, scope, 0)
                call = position if self.chance(0.4) else self.aggregate(kind, scope)
                frame = self.choose("", *forms.ROW_FRAMES)
        elif kind in forms.RANKS and self.chance(0.4):
            call = self.instance(kind, forms.RANKS[kind], scope, 0)
        else:
            call, frame = self.aggregate(kind, scope), self.choose(*forms.PEER_FRAMES)
            key = self.dice.choice(scope)
            if self.chance(0.3):
                order, frame = NOTHING, ""
            elif (
                key.kind in forms.NUMBERS + forms.MOMENTS
                and not self.is_extreme
                and self.chance(0.4)
            ):
                order = Tree("range order", " order by {}" + self.direction(), (key,))
                is_number = key.kind in forms.NUMBERS
                frame = self.choose(forms.NUMBER_FRAME if is_number else forms.MOMENT_FRAME)
        partition = clause("partition", "partition by {}", self.key(scope))
        framed = clause(frame.split()[0], frame) if frame else NOTHING
        parts = (call, partition if self.chance(0.6) else NOTHING, order, framed)
        return Tree(kind, "{} over ({}{}{})", parts, "window", self.column(kind, scope))
