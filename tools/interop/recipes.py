"""Runs the Python code of docs/sql-clients.md against a node, and checks what the page says.

The argument is the address of the node's PostgreSQL port.
"""

import runpy
import sys
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest import TestCase

import numpy
import pandas

from node import query, run, values_of

PAGE = (Path(__file__).parents[2] / "docs/sql-clients.md").read_text()
EXAMPLES = Path(__file__).parents[2] / "examples/clients"
# Fails on its fourth row.
LATE_ERROR = """
    with recursive r(n) as (select 3 union all select n - 1 from r where n > 0)
    select repeat('x', 1000000) as filler, 6 % n as rest from r
"""


def between(start: str, end: str) -> str:
    return PAGE.split(start)[1].split(end)[0]


def check_postgres_recipe(address: str) -> None:
    Path("recipe.py").write_text(between("```python\n", "```").replace("localhost", address))
    recipe = runpy.run_path("recipe.py")
    acme = [(1, 2.5, date(2026, 3, 2)), (2, 24.0, date(2026, 4, 1))]
    assert list(recipe["frame"].itertuples(index=False)) == acme

    sql = f"select price, nullif(id, 1)::numeric + {2**62} from stock order by id"
    exact = pandas.read_sql(sql, recipe["url"], coerce_float=False)
    assert list(exact.itertuples(index=False))[-1] == (Decimal("8.20"), 2**62 + 3)

    run("put", "stock", "unfit", '{"price": "unknown"}')
    with TestCase().assertRaisesRegex(Exception, "unfit"):
        pandas.read_sql("select price from stock", recipe["url"])
    run("del", "stock", "unfit")


def check_parameters(read_sql: Callable[..., Any], frame: Any) -> None:
    for condition, value in [
        ("brand in (?)", numpy.array(["O'Neill", "x"])),
        ("brand not in (?)", {"Acme"}),
        ("id not in (?)", frame.id.unique()),
        ("id = ?", numpy.int64(3)),
        ("due in (?)", numpy.array(["2026-05-01"], "datetime64[ns]")),
        ("nullif(id, 3) is not distinct from ?", pandas.NA),
    ]:
        found = read_sql(f"select id from stock where {condition}", value).id.tolist()
        assert found == [3], condition
    for value in [b"Acme", frame]:
        with TestCase().assertRaises(TypeError):
            read_sql("select ?", value)


def check_round_trips(read_sql: Callable[..., Any]) -> None:
    Path("nested.json").write_text('{"id":1,"tags":["x",{"y":1}]}\n{"id":2,"tags":"[x"}\n')
    run("import", "nested", "nested.json", "--key", "{id}")
    before = values_of("nested")
    read_sql("select id, tags from nested").to_parquet("nested.parquet")
    run("import", "nested", "nested.parquet", "--key", "{id}")
    assert values_of("nested") == before


def main() -> None:
    Path("stock.csv").write_text(between("<<END\n", "END\n"))
    run("table", "create", "stock", "--column", "price:decimal(9,2)")
    run("import", "stock", "stock.csv", "--key", "{id}")
    check_postgres_recipe(sys.argv[1])
    read_sql = runpy.run_path(str(EXAMPLES / "frames.py"))["read_sql"]
    frame = read_sql("select id, price, due from stock where brand = $1 order by id", "Acme")
    frame.to_parquet("acme.parquet")

    acme = [(1, Decimal("2.50"), date(2026, 3, 2)), (2, Decimal("24.00"), date(2026, 4, 1))]
    assert list(frame.itertuples(index=False)) == acme
    run("import", "acme", "acme.parquet", "--key", "{id}")
    assert query("select id, price, due from acme order by id") == acme

    sql = "select id from stock where price = ? and due = ? and now() > ?"
    values = (Decimal("8.20"), date(2026, 5, 1), datetime(2020, 1, 1, tzinfo=UTC))
    assert read_sql(sql, *values).id.tolist() == [3]
    assert read_sql("values (?), (?)", 2**63 - 1, None).column1.max() == 2**63 - 1
    assert read_sql("select id from stock where id in (?)", []).shape == (0, 1)
    check_parameters(read_sql, frame)
    check_round_trips(read_sql)

    run("put", "stock", "4", '{"price": "unknown"}')
    for sql, reason in [
        ("select $1", "takes 1 parameter"),
        (LATE_ERROR, "by zero"),
        ("select price, repeat(brand, 500000) from stock", "does not fit"),
    ]:
        try:
            read_sql(sql)
        except RuntimeError as error:
            assert reason in str(error), error
        else:
            raise AssertionError(sql)


if __name__ == "__main__":
    main()
