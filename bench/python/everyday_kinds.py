"""The kinds of statement of everyday.toml: their scripts for pgbench, and their results."""

import re
import tomllib
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random

from everyday_data import CONSTANTS
from failures import Failure, require
from postgres_session import Error, Parameter, Plan, Request, Result, Session

# `:order_2` is drawn independently of `:order`, `:order_plus_19` follows it, and `:20` is 20.
VARIABLE = re.compile(r"(?<![:\w]):(\w+)")
OFFSET = "_plus_"
SAMPLES = 5

Ranges = Mapping[str, range]


@dataclass(frozen=True)
class Kind:
    name: str
    sql: str
    required: float = 0
    mode: str = "prepared"
    clients: int = 32
    connects: bool = False
    counter: str = ""
    step: int = 1

    def names(self) -> list[str]:
        """Returns the names of the variables. Each comes after the one that it follows."""
        return sorted(set(VARIABLE.findall(self.sql)))

    def script(self, ranges: Ranges) -> str:
        lines = []
        for name in self.names():
            base, _, offset = name.partition(OFFSET)
            if offset:
                lines.append(f"\\set {name} :{base} + {offset}")
            elif drawn := range_of(name, ranges):
                lines.append(f"\\set {name} random({drawn[0]}, {drawn[-1]})")
        # The name of one of pgbench's variables cannot start with a digit.
        sql = VARIABLE.sub(lambda it: f":_{it[1]}" if it[1].isdigit() else it[0], self.sql)
        return "\n".join([*lines, sql, ""])

    def flags(self) -> list[str]:
        numbers = [f"-D_{name}={name}" for name in self.names() if name.isdigit()]
        texts = [f"-D{name}={CONSTANTS[name]}" for name in self.names() if name in CONSTANTS]
        connects = ["--connect"] if self.connects else []
        return [f"-M{self.mode}", f"-c{self.clients}", *connects, *numbers, *texts]

    def requests(self, ranges: Ranges, dice: Random) -> list[Request]:
        """Returns the statements of one run, as pgbench sends them."""
        values = dict(CONSTANTS)
        for name in self.names():
            base, _, offset = name.partition(OFFSET)
            if offset:
                values[name] = str(int(values[base]) + int(offset))
            elif drawn := range_of(name, ranges):
                values[name] = str(dice.choice(drawn))
            elif name.isdigit():
                values[name] = name
        return [self.request(sql.strip(), values) for sql in self.sql.split(";")[:-1]]

    def request(self, sql: str, values: Mapping[str, str]) -> Request:
        if self.mode == "simple":
            return Request(VARIABLE.sub(lambda it: values[it[1]], sql))
        parameters: list[Parameter] = []

        def bind(variable: re.Match[str]) -> str:
            parameters.append(Parameter("", values[variable[1]]))
            return f"${len(parameters)}"

        return Request(VARIABLE.sub(bind, sql), tuple(parameters))

    def compare(self, breccia: Session, postgres: Session, ranges: Ranges) -> None:
        """Fails unless both systems give the same results for some runs."""
        dice = Random()
        rows = 0
        for _ in range(SAMPLES):
            for request in self.requests(ranges, dice):
                rows += len(compare(request, breccia, postgres).rows)
        require(rows or self.counter, "no sample has returned a row")

    def plans(self, breccia: Session, ranges: Ranges) -> list[Plan]:
        """Returns the executed plans of some runs, if this is one query and can be explained."""
        if self.counter:
            return []
        dice = Random(self.name)
        plans = (breccia.plan(self.requests(ranges, dice)[0]) for _ in range(SAMPLES))
        return [it for it in plans if it]


def range_of(name: str, ranges: Ranges) -> range | None:
    return ranges.get(re.sub(r"_\d+$", "", name))


def result_of(session: Session, request: Request) -> Result:
    answer = session.answer(request)
    if isinstance(answer, Error):
        session.answer(Request("rollback"))
        raise Failure(f"{request.sql}: {answer.state} {answer.message}")
    return answer


def compare(request: Request, breccia: Session, postgres: Session) -> Result:
    found = result_of(breccia, request)
    expected = result_of(postgres, request)
    if re.search(r'RETURNING [\w.]*"?id"?$', request.sql):
        # Each system generates its own identities.
        has_same_rows = len(found.rows) == len(expected.rows)
    elif re.search(r"order by[^)]*$", request.sql, re.IGNORECASE):
        has_same_rows = found.rows == expected.rows
    else:
        has_same_rows = Counter(found.rows) == Counter(expected.rows)
    is_same = has_same_rows and found.columns == expected.columns and found.tag == expected.tag
    require(is_same, f"{request}: Breccia returned {found}, and PostgreSQL {expected}")
    return found


def read_kinds() -> dict[str, Kind]:
    tables = tomllib.loads(Path(__file__).with_name("everyday.toml").read_text("utf-8"))
    kinds = {}
    for name, fields in tables.items():
        defaults = tables[fields.pop("like")] if "like" in fields else {}
        kinds[name] = Kind(name, **(defaults | fields))
    return kinds
