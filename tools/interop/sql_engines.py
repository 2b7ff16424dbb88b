"""Breccia and DuckDB behind one interface: both store generated tables and answer queries."""

import http.client
import json
import math
import re
from dataclasses import dataclass
from typing import Any, NamedTuple

import duckdb
import pyarrow

from node import Row, open_duckdb, wait_until
from sql_expressions import SQL_TYPES
from sql_tables import COLUMNS, MISFIT, Table, document

ARROW = "application/vnd.apache.arrow.stream"
RESPONSE_SECONDS_MAX = 120
NANOSECONDS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}


class Moment(NamedTuple):
    """A date or a timestamp. Python's own types end with the year 9999."""

    day: int
    nanosecond: int


@dataclass
class Result:
    types: list[str]
    rows: list[Row]


# A result, or the message of an error.
Answer = Result | str


def result_of(table: Any) -> Result:
    types, columns = zip(*map(column_of, table.columns), strict=True)
    return Result(list(types), list(zip(*columns, strict=True)))


def column_of(column: Any) -> tuple[str, list[Any]]:
    is_a, day = pyarrow.types, 86_400 * 10**9
    if is_a.is_date32(column.type):
        days = column.cast("int32").to_pylist()
        return "date", [None if it is None else Moment(it, 0) for it in days]
    if is_a.is_timestamp(column.type):
        ticks, unit = column.cast("int64").to_pylist(), NANOSECONDS[column.type.unit]
        return "timestamp", [
            None if it is None else Moment(*divmod(it * unit, day)) for it in ticks
        ]
    values = column.to_pylist()
    if is_a.is_floating(column.type):
        return "float", ["NaN" if it and math.isnan(it) else it for it in values]
    if is_a.is_integer(column.type) or is_a.is_decimal(column.type):
        return "exact", values
    return "text" if "string" in str(column.type) else str(column.type), values


class Breccia:
    def __init__(self, address: str) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=RESPONSE_SECONDS_MAX)
        # Whether the last response came from the short path.
        self.was_short = False

    def request(self, method: str, path: str, body: str, **headers: str) -> tuple[int, bytes]:
        content = "application/x-ndjson" if "/import" in path else "application/json"
        self.connection.request(method, path, body.encode(), {"content-type": content} | headers)
        response = self.connection.getresponse()
        self.was_short = response.getheader("breccia-path") == "short"
        return response.status, response.read()

    def change(self, method: str, path: str, body: str = "") -> bytes:
        status, response = self.request(method, path, body)
        assert status < 300, (path, response)
        return response

    def create(self, table: Table, types: dict[str, str] = COLUMNS) -> None:
        columns = [{"name": name, "type": it, "nullable": True} for name, it in types.items()]
        options = {"name": table.name, "kind": table.kind, "partition": table.partition}
        self.change("POST", "/v1/tables", json.dumps(options | {"columns": columns}))

    def load(self, options: dict[str, str], rows: list[tuple[str, str]], mode: str = "") -> None:
        """Creates a table without columns, and imports keys and values."""
        self.change("POST", "/v1/tables", json.dumps(options))
        body = "\n".join(json.dumps({"key": key, "value": value}) for key, value in rows)
        path = f"/v1/tables/{options['name']}/import" + (f"?mode={mode}" if mode else "")
        summary = json.loads(self.change("POST", path, body))
        assert summary["rows_written"] == len(rows), summary

    def create_index(self, table: Table, columns: tuple[str, ...]) -> None:
        self.change("POST", f"/v1/tables/{table.name}/indexes", json.dumps({"columns": columns}))

    def wait_for_indexes(self, table: Table) -> None:
        def are_ready() -> bool:
            listed = json.loads(self.change("GET", f"/v1/tables/{table.name}/indexes"))
            return all(index["state"] == "ready" for index in listed["indexes"])

        wait_until(f"the indexes of {table.name} are built", are_ready)

    def drop(self, table: Table) -> None:
        self.change("DELETE", f"/v1/tables/{table.name}")

    def write(self, table: Table, keys: list[str]) -> None:
        """Writes these rows, and deletes those that the table no longer has."""
        lines = (
            {"key": key, "value": document(table.rows[key])}
            if key in table.rows
            else {"key": key, "deleted": True}
            for key in keys
        )
        body = "\n".join(map(json.dumps, lines))
        summary = json.loads(self.change("POST", f"/v1/tables/{table.name}/import", body))
        assert summary["rows_written"] == len(keys), summary

    def answer(self, sql: str, parameters: list[Any] | None = None) -> Answer:
        request = json.dumps({"sql": sql} | ({"parameters": parameters} if parameters else {}))
        try:
            status, body = self.request("POST", "/v1/sql", request, accept=ARROW)
            if status == 200:
                return result_of(pyarrow.ipc.open_stream(body).read_all())
        except (http.client.HTTPException, pyarrow.ArrowException, OSError) as error:
            # An error after the first rows breaks the stream. A JSON response has its message.
            self.connection.close()
            status, body = self.request("POST", "/v1/sql", request)
            if status == 200:
                return f"only the Arrow response failed: {error!r}"
        return str(json.loads(body)["detail"])

    def uses_index(self, sql: str, parameters: list[Any]) -> bool:
        plan = self.answer(f"explain analyze {sql}", parameters)
        return bool(re.search(r"used the index on [1-9]", str(plan)))

    def spills(self, sql: str) -> bool:
        plan = self.answer(f"explain analyze {sql}")
        return bool(re.search(r"spilled_bytes=[1-9]", str(plan)))


class DuckDb:
    def __init__(self) -> None:
        self.database = open_duckdb()
        self.database.execute("set threads = 1")
        self.database.execute("set timezone = 'UTC'")
        self.database.execute("set default_null_order = 'nulls_last_on_asc_first_on_desc'")

    def write(self, table: Table) -> None:
        columns = {name: [row[name] for row in table.rows.values()] for name in COLUMNS}
        for name, values in columns.items():
            columns[name] = [None if it == MISFIT else it for it in values]
        # In SQL, a string in a `json` column has no quotes.
        columns["j"] = [it and it.strip('"') for it in columns["j"]]
        self.database.register("texts", pyarrow.table({"_key": list(table.rows)} | columns))
        casts = ", ".join(f"{name}::{SQL_TYPES.get(it, it)} {name}" for name, it in COLUMNS.items())
        self.database.execute(
            f"create or replace table {table.name} as select _key::varchar _key, {casts} from texts"
        )

    def answer(self, sql: str) -> Answer:
        try:
            return result_of(self.database.execute(sql).to_arrow_table())
        except (duckdb.Error, OSError) as error:
            return str(error).splitlines()[0]

    def unoptimized_answer(self, sql: str) -> Answer:
        self.database.execute("pragma disable_optimizer")
        answer = self.answer(sql)
        self.database.execute("pragma enable_optimizer")
        return answer
