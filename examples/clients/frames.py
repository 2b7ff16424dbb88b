"""Loads the result of a query into pandas, with exact decimals, dates and large integers."""

import json
import os
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import numpy
import pandas
import pyarrow
import requests

SERVER = os.environ.get("BRECCIA_SERVER", "localhost:7400").split(",")[0]


def to_parameter(value: Any) -> object:
    if isinstance(value, (set, frozenset, range)) or getattr(value, "ndim", 0) == 1:
        return list(value)
    if pandas.isna(value) is True:
        return None
    if isinstance(value, Decimal):
        return format(value, "f")
    # A column of type timestamp is in UTC, and ignores the offset of a string.
    if isinstance(value, datetime) and value.tzinfo is not None:
        return str(value.astimezone(UTC))
    if isinstance(value, (date, numpy.datetime64)):
        return str(value)
    if isinstance(value, numpy.generic) and value.dtype.kind in "biuf":
        return value.item()
    raise TypeError(f"cannot pass {type(value).__name__} as a parameter")


def read_sql(sql: str, *parameters: object) -> Any:
    # Without a type, a decimal would have to be an integer next to an integer column.
    values = [{"type": "decimal", "value": p} if isinstance(p, Decimal) else p for p in parameters]
    response = requests.post(
        f"http://{SERVER}/v1/sql",
        headers={
            "Content-Type": "application/json",
            "Accept": "application/vnd.apache.arrow.stream",
        },
        data=json.dumps({"sql": sql, "parameters": values, "summary": True}, default=to_parameter),
    )
    if not response.ok:
        raise RuntimeError(response.json()["detail"])
    rows, last_line, _ = response.content.rsplit(b"\n", 2)
    summary = json.loads(last_line)
    if "error" in summary:
        raise RuntimeError(summary["error"]["detail"])
    return pyarrow.ipc.open_stream(rows).read_pandas(types_mapper=pandas.ArrowDtype)
