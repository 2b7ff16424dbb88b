"""A connection over the PostgreSQL protocol whose answers keep the bytes that the server sent."""

import json
from dataclasses import dataclass
from typing import Any, NamedTuple

import psycopg
from psycopg.pq import DiagnosticField, ExecStatus
from psycopg.pq.abc import PGresult

from sql_tables import COLUMNS, MISFIT, Table

Row = tuple[bytes | None, ...]

# PostgreSQL's types for Breccia's, where the names differ.
TYPES = {
    "boolean": "bool",
    "integer": "int8",
    "float": "float8",
    "decimal": "numeric",
    "json": "jsonb",
}
CONNECTION_FAILURE = "08006"
# Small messages end within rows, fields and characters.
COPY_MESSAGE_BYTES = 23


class Parameter(NamedTuple):
    # The name of a type, or "" to let the server infer it.
    type: str
    value: str


class Request(NamedTuple):
    sql: str
    parameters: tuple[Parameter, ...] = ()
    is_binary: bool = False
    # The input of `copy`.
    data: bytes = b""

    def oids(self) -> list[int]:
        return [psycopg.postgres.types.get_oid(it.type) if it.type else 0 for it in self.parameters]


class Column(NamedTuple):
    name: str
    type: str
    modifier: int


@dataclass
class Result:
    columns: list[Column]
    rows: list[Row]
    tag: str


@dataclass
class Error:
    state: str
    message: str


Answer = Result | Error


class Plan(NamedTuple):
    """What `explain analyze` reports on Breccia. The numbers are the sums over all scans."""

    executor: str
    rows_read: int
    shards: int
    spilled_bytes: int
    uses_index: bool


def total_of(node: dict[str, Any], name: str) -> int:
    return int(node.get(name, 0)) + sum(total_of(it, name) for it in node.get("Plans", []))


def uses_index(node: dict[str, Any]) -> bool:
    """Whether a scan has read an index other than the primary key."""
    is_secondary = not node.get("Index Name", "_pkey").endswith("_pkey")
    was_used = "used the index on 0" not in node.get("Index Use", "")
    return (is_secondary and was_used) or any(map(uses_index, node.get("Plans", [])))


def type_name(oid: int) -> str:
    info = psycopg.postgres.types.get(oid)
    return info.name + ("[]" if oid == info.array_oid else "") if info else str(oid)


class Session:
    def __init__(self, url: str, zone: str, executor: str = "") -> None:
        self.url = url
        self.executor = executor
        self.zone = zone
        self.connection = self.connect()

    def connect(self) -> psycopg.Connection:
        connection = psycopg.connect(self.url, autocommit=True, client_encoding="UTF8")
        connection.execute(f"set timezone = '{self.zone}'; set statement_timeout = '60s'")
        if self.executor:
            connection.execute(f"set breccia.executor = {self.executor}")
        return connection

    def close(self) -> None:
        self.connection.close()

    def answer(self, request: Request) -> Answer:
        if self.connection.closed:
            self.connection = self.connect()
        sql, parameters, is_binary, data = request
        if parameters or is_binary:
            values = [it.value.encode() for it in parameters]
            oids = request.oids()
            result = self.connection.pgconn.exec_params(sql.encode(), values, oids, None, is_binary)
        else:
            result = self.connection.pgconn.exec_(sql.encode())
        if result.status == ExecStatus.COPY_IN:
            result = self.send(data)
        if result.status not in (ExecStatus.TUPLES_OK, ExecStatus.COMMAND_OK):
            state = result.error_field(DiagnosticField.SQLSTATE)
            message = result.error_field(DiagnosticField.MESSAGE_PRIMARY) or result.error_message
            return Error(
                state.decode() if state else CONNECTION_FAILURE, message.decode(errors="replace")
            )
        fields = range(result.nfields)
        return Result(
            [
                Column(
                    (result.fname(at) or b"").decode(), type_name(result.ftype(at)), result.fmod(at)
                )
                for at in fields
            ],
            [tuple(result.get_value(row, at) for at in fields) for row in range(result.ntuples)],
            (result.command_status or b"").decode(),
        )

    def plan(self, request: Request) -> Plan | None:
        """Runs a query under `explain analyze`. Returns None if that fails."""
        sql = f"explain (analyze, format json) {request.sql}"
        answer = self.answer(request._replace(sql=sql, is_binary=False))
        if isinstance(answer, Error):
            return None
        [explained] = json.loads(answer.rows[0][0] or b"")
        root = explained["Plan"]
        rows, shards, spilled = (
            total_of(root, name) for name in ("Rows Read", "Shards", "Spilled Bytes")
        )
        return Plan(explained["Executor"], rows, shards, spilled, uses_index(root))

    def send(self, data: bytes) -> PGresult:
        connection = self.connection.pgconn
        for at in range(0, len(data), COPY_MESSAGE_BYTES):
            connection.put_copy_data(data[at : at + COPY_MESSAGE_BYTES])
        connection.put_copy_end()
        result, *_ = iter(connection.get_result, None)
        return result


class Reference(Session):
    """PostgreSQL itself. Its tables are temporary, so an existing database stays unchanged."""

    def create(self, table: Table) -> None:
        columns = ", ".join(f"{name} {TYPES.get(it, it)}" for name, it in COLUMNS.items())
        self.connection.execute("set jit = off")
        self.connection.execute(
            f"create temp table {table.name} (_key text primary key, {columns})"
        )

    def declared_modifiers(self, request: Request) -> list[int]:
        """Returns the modifiers of the columns before planning, which can change them."""
        self.connection.pgconn.prepare(b"", request.sql.encode(), request.oids())
        description = self.connection.pgconn.describe_prepared(b"")
        return [description.fmod(at) for at in range(description.nfields)]

    def write(self, table: Table, keys: list[str]) -> None:
        """Writes these rows, and deletes those that the table no longer has."""
        self.connection.execute(f"delete from pg_temp.{table.name} where _key = any(%s)", [keys])
        with self.connection.cursor().copy(f"copy pg_temp.{table.name} from stdin") as copy:
            for key in keys:
                if row := table.rows.get(key):
                    copy.write_row([key, *(None if it == MISFIT else it for it in row.values())])
