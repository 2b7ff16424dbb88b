"""Judges Breccia's answer against PostgreSQL's. Every tolerated difference has a name.

equal-numbers      0 for -0 from groups, `distinct`, `min`, `max` and ties; there also 1.0 for 1.00,
                   if the query mixes scales
summation-order    float sums and statistics that differ by at most 1e-12 of their value, or by 1e-11
math-library       logarithms, powers and trigonometry of floats that agree to 1e-15
first-failing-row  another error of class 22, if PostgreSQL gives it for one row of the table
evaluation-order   an error that PostgreSQL gives for an operand alone, but never with `case`,
                   `coalesce`, `and` or `or`
declared-modifier  the type modifier that PostgreSQL reports for the prepared statement, before it is
                   planned
fewer-overloads    an untyped argument of `trunc` or `unnest`, which PostgreSQL finds ambiguous because
                   it has more types
two-faults         either error for a literal that is both malformed and out of range
"""

import math
import re
import struct
from collections import Counter
from collections.abc import Callable
from enum import Enum
from typing import NamedTuple

from postgres_session import Answer, Column, Error, Result, Row
from sql_tree import Tree

Reader = Callable[[Column, bytes], bytes]

UNSUPPORTED = "0A000"
DATA_EXCEPTION = "22"
AMBIGUOUS = "42725"
DATATYPE_MISMATCH = "42804"
# Breccia's and PostgreSQL's codes for an integer or an interval that is malformed and too large.
TWO_FAULTS = [("22P02", "22003"), ("22015", "22007")]
# Applications rely on these constructs to skip an operand that would fail.
CONDITIONAL = re.compile(r"case|coalesce|<bool> (and|or)")
# The engine has rejected a translation, for another reason than the form of a subquery.
MISTRANSLATED = re.compile(r"not supported on tables: (?!.*(subquer|lateral))")
FLOATS = {"float4": "!f", "float8": "!d"}
# These constructs return any one of several equal values, such as 1.0 and 1.00, or 0 and -0.
PICKS_ANY = re.compile(
    r"distinct(?! from)|group by|union(?! all)|intersect|except|min\(|max\(|order by \d"
)
# Without these constructs, all values of a numeric column have the same scale.
MIXES_SCALES = re.compile(
    r"case|coalesce|least|greatest|union|intersect|except|values|lag\(|lead\(| / "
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
    return Verdict(Outcome.DIFFERENT, "column modifiers")


def is_ambiguous_only_there(found: Answer, expected: Error) -> bool:
    """Whether untyped arguments also fit one of the types that only PostgreSQL has."""
    if expected.state != AMBIGUOUS:
        return False
    if isinstance(found, Error):
        return found.state == DATATYPE_MISMATCH and "unnest(unknown)" in expected.message
    return "trunc(unknown)" in expected.message


def judge_error(query: Tree, found: Error, expected: Answer) -> Verdict:
    wanted = expected.state if isinstance(expected, Error) else "rows"
    message = re.sub(r'".*"|\'.*\'|\b\d+', "…", found.message.partition("\n")[0])[:120]
    if found.state == wanted:
        return Verdict(Outcome.EQUAL)
    if found.state == UNSUPPORTED and not MISTRANSLATED.search(found.message):
        return Verdict(Outcome.REJECTED, message)
    if (
        isinstance(expected, Error)
        and "untyped" in query.forms()
        and has_two_faults(found, expected)
    ):
        return Verdict(Outcome.TOLERATED, "two-faults")
    return Verdict(Outcome.DIFFERENT, f"error {found.state} instead of {wanted}: {message}")


def has_two_faults(found: Error, expected: Error) -> bool:
    """Whether both reject the same literal, which has more than a number that is too large."""
    ours, theirs = (it.message.partition('"')[2].rpartition('"')[0] for it in (found, expected))
    is_mixed = re.search(r"\d[^\d\s]", ours) is not None
    return (found.state, expected.state) in TWO_FAULTS and ours == theirs and is_mixed


def judge_rows(query: Tree, found: Result, expected: Result, is_binary: bool) -> Verdict:
    is_ordered = (
        query.is_ordered() or query.kind == "expression" or "{1} order by {0}" in query.form
    )
    mixes_scales = MIXES_SCALES.search(query.sql())

    def exact(column: Column, cell: bytes) -> bytes:
        # The bits of a NaN depend on the processor.
        if is_binary and column.type in FLOATS:
            return repr(struct.unpack(FLOATS[column.type], cell)[0]).encode()
        return cell

    def by_value(column: Column, cell: bytes) -> bytes:
        if column.type in FLOATS and cell == b"-0":
            return b"0"
        if column.type == "numeric" and column.modifier == -1 and mixes_scales and b"." in cell:
            return cell.rstrip(b"0").rstrip(b".")
        return cell

    def agree(read: Reader) -> bool:
        ours, theirs = (rows_of(it, read) for it in (found, expected))
        return ours == theirs if is_ordered else Counter(ours) == Counter(theirs)

    def are_close(read: Reader, relative: float, absolute: float) -> bool:
        """Whether only the last column differs, and only by rounding."""
        ours, theirs = (sorted(rows_of(it, read), key=repr) for it in (found, expected))
        return found.columns[-1].type in FLOATS and all(
            a == b or (a[:-1] == b[:-1] and is_near(a[-1], b[-1], relative, absolute))
            for a, b in zip(ours, theirs, strict=True)
        )

    if len(found.rows) != len(expected.rows):
        return Verdict(Outcome.DIFFERENT, "number of rows")
    if agree(exact):
        return Verdict(Outcome.EQUAL)
    # A typed query never returns its keys.
    picks_any = not query.kind.startswith("expression") and PICKS_ANY.search(query.sql())
    if picks_any and not is_binary and agree(by_value):
        return Verdict(Outcome.TOLERATED, "equal-numbers")
    if query.kind == "statistics" and are_close(by_value if picks_any else exact, 1e-12, 1e-11):
        return Verdict(Outcome.TOLERATED, "summation-order")
    if any(it.kind == "inexact" for it in query.children) and are_close(exact, 1e-15, 0):
        return Verdict(Outcome.TOLERATED, "math-library")
    has_same_rows = Counter(found.rows) == Counter(expected.rows)
    return Verdict(Outcome.DIFFERENT, "order of rows" if has_same_rows else "values")


def is_near(ours: bytes | None, theirs: bytes | None, relative: float, absolute: float) -> bool:
    """Whether two floats differ slightly. Two spellings of the same float do not qualify."""
    if ours is None or theirs is None or float(ours) == float(theirs):
        return False
    return math.isclose(float(ours), float(theirs), rel_tol=relative, abs_tol=absolute)


def rows_of(result: Result, read: Reader) -> list[Row]:
    return [
        tuple(
            None if cell is None else read(column, cell)
            for column, cell in zip(result.columns, row, strict=True)
        )
        for row in result.rows
    ]
