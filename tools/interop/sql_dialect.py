"""Judges two answers. Every difference that is tolerated has a name, which the manual lists."""

import math
import re
from collections import Counter
from dataclasses import dataclass, field

from node import Row
from sql_engines import Answer, Result
from sql_tree import Tree

# Forms that DuckDB spells differently. The results must still be equal.
TRANSLATIONS = {
    "({I} / nullif({I}, 0))": ("integer-division", "({} // nullif({}, 0))"),
    "cast({N} as bigint)": ("cast-truncates", "cast(trunc({}) as bigint)"),
    "try_cast({N} as bigint)": ("cast-truncates", "try_cast(trunc({}) as bigint)"),
    "try_cast({N} as int)": ("cast-truncates", "try_cast(trunc({}) as int)"),
    **{
        f"{end}_value({{0}} order by {{1}}, {{0}})": (
            "function-names",
            f"{end}({{0}} order by {{1}}, {{0}})",
        )
        for end in ("first", "last")
    },
    **{
        f"key ({{0}} {like} {{1}})": ("like-escape", f"({{0}} {like} {{1}} escape '\\')")
        for like in ("like", "not like", "ilike")
    },
    **{
        f"date_bin(interval '{width}', {{{letter}}})": (
            "function-names",
            f"time_bucket(interval '{width}', cast({{}} as timestamp))",
        )
        for width, letter in (("1 day", "M"), ("15 minutes", "T"))
    },
    **{
        f"round({{F}}, {places})": (
            "round-overflow",
            f"if(isinf({{0}} * 1e{places}), {{0}} * 1e{places}, round({{0}}, {places}))",
        )
        for places in (1, 2)
    },
}
# Errors of Breccia for queries that DuckDB answers: a name, the message, and what the query has.
REJECTIONS = [
    ("sliding-frame", r"(?i)(: bit_|: bool_|\(distinct).*select the rows of the frame", " over "),
    ("lag-default", r"for a default that is not constant", r"(lag|lead)\(.*, 1, "),
    ("aggregate-orders", r"Conflicting ordering requirements", r"string_agg.*string_agg"),
    ("sum-overflow", r"sum overflows", r"^select sum\(.* where \S+ [=<] \d$"),
]
# With these errors of DuckDB, Breccia must fail too. Other errors leave nothing to compare.
REQUIRED_ERRORS = re.compile(
    r"Overflow in \w+ of INT64|Overflow on abs\(-9|destination type INT64"
    r"|Cannot compare values of type (DATE|TIMESTAMP) and type (INTEGER|BIGINT|DECIMAL|DOUBLE)"
)
DETAILS = re.compile(r"x\d+\.\w+|(?<=name )\w+|-?\d[\d.]*|'.*?'|\".*?\"")
UNIFYING = re.compile(r"case|coalesce|least|greatest")


@dataclass
class Verdict:
    # What is wrong, without the details that vary between the queries of a class.
    symptom: str = ""
    rules: set[str] = field(default_factory=set)


def for_duckdb(part: Tree) -> str:
    return TRANSLATIONS[part.form][1] if part.form in TRANSLATIONS else part.text


def with_scale(scale: int, part: Tree) -> str:
    """Spells a part so that the numbers whose types it unifies already have one scale.

    DuckDB rounds decimals if their common type would have more than 38 digits.
    """
    if not part.kind.startswith("item") and not UNIFYING.match(part.form):
        return for_duckdb(part)
    casts = {"decimal": f"cast({{}} as decimal(38, {scale}))", "integer": "cast({} as bigint)"}
    return part.text.format(*(casts.get(child.kind, "{}") for child in part.children))


def with_common_case_type(part: Tree) -> str:
    """Spells `case x when …` so that one float among its values makes all comparisons inexact."""
    if part.form.startswith("case {X}") and any(it.kind == "float" for it in part.children[1:4:2]):
        return part.text.replace("{}", "cast({} as double)", 1)
    return for_duckdb(part)


def with_float_default(part: Tree) -> str:
    """Spells `lag` and `lead` of a decimal literal so that DuckDB does not round their default."""
    if re.match(r"(lag|lead)\(.*, 1, ", part.form) and part.children[0].form == "decimal literal":
        return part.text.replace("{}", "cast({} as double)")
    return for_duckdb(part)


def is_reference(answer: Answer) -> bool:
    return isinstance(answer, Result) or bool(REQUIRED_ERRORS.search(answer))


def judge(query: Tree, found: Answer, expected: Answer) -> Verdict:
    if isinstance(expected, str):
        return Verdict("" if isinstance(found, str) else "no error")
    if isinstance(found, str):
        for name, message, text in REJECTIONS:
            if re.search(message, found) and re.search(text, query.sql(), re.DOTALL):
                return Verdict(rules={name})
        return Verdict("error: " + DETAILS.sub("…", found)[:100])
    rules = {TRANSLATIONS[form][0] for form in query.forms() if form in TRANSLATIONS}
    rows, symptom = expected.rows, ""
    for at, types in enumerate(zip(found.types, expected.types, strict=True)):
        if types == ("float", "exact") and all(it.kind != "table" for it in query.walk()):
            rules.add("literal-result")
            rows = [(*it[:at], it[at] and float(it[at]), *it[at + 1 :]) for it in rows]
        elif types == ("date", "timestamp") and re.search("interval|date_trunc", query.sql()):
            rules.add("date-result")
        elif types[0] != types[1] and any(row[at] is not None for row in rows):
            symptom = f"{types[0]} instead of {types[1]}"
    if Counter(found.rows) == Counter(rows):
        symptom = "wrong order" if query.is_ordered() and found.rows != rows else symptom
    elif query.kind == "statistics" and are_close(found.rows, rows):
        rules.add("exact-statistics")
    else:
        symptom = "wrong rows"
    return Verdict(symptom, rules)


def are_close(found: list[Row], expected: list[Row]) -> bool:
    """Compares rows that end with a statistic, and are identified by their other columns."""
    ours, theirs = ({row[:-1]: row[-1] for row in rows} for rows in (found, expected))

    def is_close(one: object, other: object) -> bool:
        if isinstance(one, float) and isinstance(other, float):
            return math.isclose(one, other, rel_tol=1e-11, abs_tol=1e-10)
        return one == other

    is_aligned = len(found) == len(expected) and ours.keys() == theirs.keys()
    return is_aligned and all(is_close(ours[key], theirs[key]) for key in ours)
