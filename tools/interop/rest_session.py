"""A connection to REST that stores generated tables, and answers as the PostgreSQL port does."""

import contextlib
import http.client
import json
import re
from typing import Any

import psycopg

from node import wait_until
from postgres_session import Answer, Column, Error, Parameter, Request, Result, Row, type_name
from sql_tables import COLUMNS, Table, document

RESPONSE_SECONDS_MAX = 120
# The types that a parameter can declare in REST, by PostgreSQL's names.
DECLARED = {
    "": "",
    "bool": "boolean",
    "int8": "integer",
    "float8": "float",
    "numeric": "decimal",
    "text": "text",
    "date": "date",
    "timestamptz": "timestamp",
}
CSV_FIELD = re.compile(r'("(?:[^"]|"")*"|[^,\n]*)([,\n])')


class RestSession:
    def __init__(self, address: str) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=RESPONSE_SECONDS_MAX)

    def request(self, method: str, path: str, body: str, **headers: str) -> tuple[int, bytes]:
        content = "application/x-ndjson" if "/import" in path else "application/json"
        self.connection.request(method, path, body.encode(), {"content-type": content} | headers)
        response = self.connection.getresponse()
        return response.status, response.read()

    def change(self, method: str, path: str, body: str = "") -> bytes:
        status, response = self.request(method, path, body)
        assert status < 300, (path, response)
        return response

    def create(self, table: Table, types: dict[str, str] = COLUMNS) -> None:
        columns = [{"name": name, "type": it, "nullable": True} for name, it in types.items()]
        options = {"name": table.name, "kind": table.kind, "partition": table.partition}
        self.change("POST", "/v1/tables", json.dumps(options | {"columns": columns}))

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

    def answer(self, request: Request) -> Answer | None:
        """Returns None if REST cannot take the parameters as they are."""
        if any(it.type not in DECLARED for it in request.parameters):
            return None
        parameters = list(map(parameter_of, request.parameters))
        body = json.dumps({"sql": request.sql, "parameters": parameters})
        status, response = self.request("POST", "/v1/sql", body)
        parsed = json.loads(response, parse_float=str, parse_int=str)
        if status != 200:
            if parameters and parsed["code"] == "invalid-argument":
                return None
            return Error(parsed.get("sqlstate", parsed["code"]), parsed["detail"])
        columns = [Column(it["name"], short_name(it["type"]), -1) for it in parsed["columns"]]
        rows = [list(row.values()) for row in parsed["rows"]]
        # JSON lacks the text forms of these types.
        if any(re.search(r"json|record|\[\]|vector", it.type) for it in columns):
            status, response = self.request("POST", "/v1/sql", body, accept="text/csv")
            if status != 200:
                return Error("CSV", response.decode())
            rows = fields_of(response.decode())[1:]
        return Result(columns, [row_of(columns, row) for row in rows], f"SELECT {len(rows)}")


def as_in_rest(answer: Answer) -> Answer:
    """Drops the modifiers from an answer of the port, and numbers its repeated names."""
    if isinstance(answer, Error):
        return answer
    columns: list[Column] = []
    for column in answer.columns:
        name, number = column.name, 1
        while any(it.name == name for it in columns):
            number += 1
            name = f"{column.name}_{number}"
        columns.append(Column(name, column.type, -1))
    return Result(columns, answer.rows, answer.tag)


def parameter_of(parameter: Parameter) -> object:
    declared = DECLARED[parameter.type]
    return {"type": declared, "value": parameter.value} if declared else parameter.value


def short_name(name: str) -> str:
    with contextlib.suppress(KeyError):
        return type_name(psycopg.postgres.types.get_oid(name))
    return name


def fields_of(text: str) -> list[list[str | None]]:
    """Parses CSV, in which an empty field without quotes is null."""
    rows: list[list[str | None]] = [[]]
    for field, end in CSV_FIELD.findall(text):
        rows[-1].append(field[1:-1].replace('""', '"') if field[:1] == '"' else field or None)
        if end == "\n":
            rows.append([])
    return rows[:-1]


def row_of(columns: list[Column], values: list[Any]) -> Row:
    def text_of(column: Column, value: Any) -> str:
        if column.type == "bool":
            return {"true": "t", "false": "f"}[str(value).lower()]
        if column.type in ("timestamp", "timestamptz"):
            return str(value).replace("T", " ").replace("+00:00", "+00")
        return str(value)

    pairs = zip(columns, values, strict=True)
    return tuple(None if value is None else text_of(it, value).encode() for it, value in pairs)
