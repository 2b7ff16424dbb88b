"""Judges Breccia's answer against PostgreSQL's. Every tolerated difference has a name."""

import math
import re
import struct
from collections import Counter
from collections.abc import Callable
from decimal import Decimal
from enum import Enum
from typing import NamedTuple

from postgres_session import Answer, Error, Result
from sql_tree import Tree

UNSUPPORTED = "0A000"
DATA_EXCEPTION = "22"
AMBIGUOUS = "42725"
DATATYPE_MISMATCH = "42804"
# Breccia's and PostgreSQL's codes for an integer or an interval that is malformed and too large.
TWO_FAULTS = [("22P02", "22003"), ("22015", "22007")]
CONDITIONAL = re.compile(r"case|coalesce")
FLOATS = {"float4": "!f", "float8": "!d"}
# These constructs return any one of several equal values, such as 1.0 and 1.00, or 0 and -0.
PICKS_ANY = re.compile(
    r"distinct(?! from)|group by|union(?! all)|intersect|except|min\(|max\(|order by \d"
)


class Outcome(Enum):
    EQUAL = "equal"
    TOLERATED = "tolerated"
    REJECTED = "rejected"
    DIFFERENT = "different"


class Verdict(NamedTuple):
    outcome: Outcome
    # The rule that tolerates a difference, or its symptom.
    cause: str = ""


def judge(query: Tree, found: Answer, expected: Answer, is_binary: bool) -> Verdict:
    if isinstance(expected, Error) and is_ambiguous_only_there(found, expected):
        return Verdict(Outcome.TOLERATED, "fewer-overloads")
    if isinstance(found, Error):
        return judge_error(query, found, expected)
    if isinstance(expected, Error):
        return Verdict(Outcome.DIFFERENT, f"rows instead of error {expected.state}")
    if [it.type for it in found.columns] != [it.type for it in expected.columns]:
        return Verdict(Outcome.DIFFERENT, "column types")
    if [it.name for it in found.columns] != [it.name for it in expected.columns]:
        return Verdict(Outcome.DIFFERENT, "column names")
    verdict = judge_rows(query, found, expected, is_binary)
    pairs = zip(found.columns, expected.columns, strict=True)
    modified = [ours for ours, theirs in pairs if ours != theirs]
    if not modified or verdict.outcome is Outcome.DIFFERENT:
        return verdict
    # PostgreSQL can report the modifier of one branch, depending on its plan.
    has_branches = re.search(r"case|coalesce|intersect|except", query.sql())
    if all(it.modifier == -1 and (has_branches or it.type == "interval") for it in modified):
        return Verdict(Outcome.TOLERATED, "no-modifier")
    return Verdict(Outcome.DIFFERENT, "column modifiers")


def is_ambiguous_only_there(found: Answer, expected: Error) -> bool:
    """Whether untyped arguments also fit one of the types that only PostgreSQL has."""
    if expected.state != AMBIGUOUS:
        return False
    if isinstance(found, Error):
        return found.state == DATATYPE_MISMATCH
    return "trunc(unknown)" in expected.message


def judge_error(query: Tree, found: Error, expected: Answer) -> Verdict:
    wanted = expected.state if isinstance(expected, Error) else "rows"
    message = re.sub(r'".*"|\'.*\'|\b\d+', "…", found.message.partition("\n")[0])[:120]
    if found.state == wanted:
        return Verdict(Outcome.EQUAL)
    if found.state == UNSUPPORTED:
        return Verdict(Outcome.REJECTED, message)
    if (found.state, wanted) in TWO_FAULTS and "untyped" in query.forms():
        return Verdict(Outcome.TOLERATED, "two-faults")
    if query.kind != "expression" and found.state[:2] == wanted[:2] == DATA_EXCEPTION:
        return Verdict(Outcome.TOLERATED, "first-failing-row")
    return Verdict(Outcome.DIFFERENT, f"error {found.state} instead of {wanted}: {message}")


def judge_rows(query: Tree, found: Result, expected: Result, is_binary: bool) -> Verdict:
    is_ordered = (
        query.is_ordered() or query.kind == "expression" or "{1} order by {0}" in query.form
    )

    def exact(kind: str, cell: bytes) -> object:
        # The bits of a NaN depend on the processor.
        return repr(struct.unpack(FLOATS[kind], cell)[0]) if is_binary and kind in FLOATS else cell

    def by_value(kind: str, cell: bytes) -> object:
        if kind in FLOATS:
            number = struct.unpack(FLOATS[kind], cell)[0] if is_binary else float(cell)
            return "NaN" if math.isnan(number) else number + 0.0
        return (
            Decimal(cell.decode())
            if kind == "numeric" and not is_binary and cell != b"NaN"
            else cell
        )

    def agree(read: Callable[[str, bytes], object]) -> bool:
        ours, theirs = (rows_of(it, read) for it in (found, expected))
        return ours == theirs if is_ordered else Counter(ours) == Counter(theirs)

    def are_close(relative: float, absolute: float) -> bool:
        ours, theirs = (sorted(rows_of(it, by_value), key=sort_key) for it in (found, expected))
        return all(
            math.isclose(a, b, rel_tol=relative, abs_tol=absolute)
            if isinstance(a, float) and isinstance(b, float)
            else a == b
            for pair in zip(ours, theirs, strict=True)
            for a, b in zip(*pair, strict=True)
        )

    if len(found.rows) != len(expected.rows):
        return Verdict(Outcome.DIFFERENT, "number of rows")
    if agree(exact):
        return Verdict(Outcome.EQUAL)
    if PICKS_ANY.search(query.sql()) and agree(by_value):
        return Verdict(Outcome.TOLERATED, "equal-numbers")
    if query.kind == "statistics" and are_close(1e-9, 1e-9):
        return Verdict(Outcome.TOLERATED, "summation-order")
    if any(it.kind == "inexact" for it in query.children) and are_close(1e-15, 0):
        return Verdict(Outcome.TOLERATED, "math-library")
    has_same_rows = Counter(found.rows) == Counter(expected.rows)
    return Verdict(Outcome.DIFFERENT, "order of rows" if has_same_rows else "values")


def rows_of(result: Result, read: Callable[[str, bytes], object]) -> list[tuple[object, ...]]:
    kinds = [column.type for column in result.columns]
    return [
        tuple(
            None if cell is None else read(kind, cell)
            for kind, cell in zip(kinds, row, strict=True)
        )
        for row in result.rows
    ]


def sort_key(row: tuple[object, ...]) -> list[tuple[str, object]]:
    return [(type(cell).__name__, cell) for cell in row]
