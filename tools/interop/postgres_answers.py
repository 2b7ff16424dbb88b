#!/usr/bin/env python3
"""Records PostgreSQL's answers in the files of crates/execution/postgres-dialect/tests/answers.

    PGHOST=... PGPORT=... PGUSER=... tools/interop/postgres_answers.py FILE...

It needs psycopg 3, and a PostgreSQL 18 database with UTF8 and the builtin locale C.UTF-8.
To add a case, append its statement after an empty line, and run this script.
Each statement runs in a transaction that is rolled back. tests/answers.rs describes the format.
"""

import re
import sys
from pathlib import Path

import psycopg
from psycopg.pq import DiagnosticField, ExecStatus
from psycopg.pq.abc import PGconn


def cell(value: bytes | None) -> str:
    if value is None:
        return r"\N"
    text = bytes(value).decode()
    return text.replace("\\", r"\\").replace("\n", r"\n").replace("\r", r"\r") or r"\E"


def answer(connection: PGconn, type_names: dict[int, str], statement: str) -> list[str]:
    connection.exec_(b"begin; set local timezone = 'UTC'; set local statement_timeout = '10s'")
    result = connection.exec_(statement.encode())
    connection.exec_(b"rollback")
    if result.status != ExecStatus.TUPLES_OK:
        state = result.error_field(DiagnosticField.SQLSTATE)
        if state is None:
            sys.exit(f"no rows and no SQLSTATE for: {statement}")
        return [f"error {state.decode()}"]
    columns = range(result.nfields)
    names = [(result.fname(i) or b"").decode() for i in columns]
    lines = [[f"{names[i]} {type_names[result.ftype(i)]}" for i in columns]]
    lines += [[cell(result.get_value(row, i)) for i in columns] for row in range(result.ntuples)]
    return [" | ".join(line) or "()" for line in lines]


def record(connection: PGconn, type_names: dict[int, str], block: str) -> str:
    lines = block.split("\n")
    if "----" in lines:
        lines = lines[: lines.index("----")]
    statement = "\n".join(line for line in lines if not line.startswith("#"))
    if statement:
        lines += ["----", *answer(connection, type_names, statement)]
    return "\n".join(lines)


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    with psycopg.connect(autocommit=True, client_encoding="UTF8") as connection:
        type_names: dict[int, str] = dict(connection.execute("select oid, typname from pg_type"))
        for path in map(Path, sys.argv[1:]):
            blocks = re.split(r"\n\n+", path.read_text("utf-8").strip("\n"))
            blocks = [record(connection.pgconn, type_names, block) for block in blocks]
            path.write_text("\n\n".join(blocks) + "\n", "utf-8")


if __name__ == "__main__":
    main()
