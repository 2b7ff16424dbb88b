#!/usr/bin/env python3
"""Writes answers.ndjson: what DuckDB (pip install duckdb) answers to questions.sql over tables.json."""

import datetime
import json
import pathlib

import duckdb

HERE = pathlib.Path(__file__).parent
TYPES = {"integer": "BIGINT", "text": "VARCHAR", "json": "VARCHAR", "float": "DOUBLE",
         "boolean": "BOOLEAN", "timestamp": "TIMESTAMP"}


def plain(value):
    """A value as JSON has it: instants by RFC 3339 without a zone."""
    if isinstance(value, datetime.datetime):
        return value.isoformat()
    if value is None or isinstance(value, (bool, int, str)):
        return value
    return float(value)


database = duckdb.connect()
# The questions read a column of mixed types through this function of Breccia's.
database.execute("CREATE MACRO json_text(value, path) AS value")
for name, table in json.loads((HERE / "tables.json").read_text()).items():
    columns = ", ".join(f'"{column}" {TYPES[kind]}' for column, kind in table["columns"].items())
    database.execute(f'CREATE TABLE "{name}" ({columns})')
    marks = ", ".join("?" for _ in table["columns"])
    for row in table["rows"]:
        # A column of mixed types is asked as text.
        row = [str(value) if kind == "json" and value is not None else value
               for value, kind in zip(row, table["columns"].values())]
        database.execute(f'INSERT INTO "{name}" VALUES ({marks})', row)

with (HERE / "answers.ndjson").open("w") as answers:
    for question in (HERE / "questions.sql").read_text().splitlines():
        if question and not question.startswith("--"):
            try:
                rows = [[plain(value) for value in row] for row in database.execute(question).fetchall()]
            except Exception as error:
                print(question, "\n   ", str(error).splitlines()[0])
                continue
            answers.write(json.dumps({"sql": question, "rows": rows}, ensure_ascii=False) + "\n")
