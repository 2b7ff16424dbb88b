"""Uses a server through real clients. Each function takes a URL, and yields what its client got."""

import asyncio
import contextlib
import io
import os
import subprocess
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import adbc_driver_postgresql.dbapi as adbc
import asyncpg
import pandas
import psycopg
import sqlalchemy
from IPython.core.interactiveshell import InteractiveShell

Transcript = Iterator[object]
ALL_ORDERS = "select * from orders order by _key"
QUERIES = [
    ALL_ORDERS,
    "select * from orders where _key = 'a'",
    "select * from orders where amount < 0",
    "select _key, price from orders where customer = 'zoë' order by amount limit 5",
    (
        "select customer, count(*), sum(amount), avg(price), min(due), bool_or(paid),"
        " array_agg(amount order by amount) from orders group by 1 order by 1"
    ),
    (
        'select c."Full name", o.price * 2 as twice, length(c._key), rank() over (order by o.price)'
        ' from "Customers" c left join orders o on o.customer = c._key order by 1, 2'
    ),
    (
        "select date_trunc('month', placed), extract(year from due), placed - due as late,"
        " details -> 'n' as n, to_char(due, 'YYYY Mon') from orders order by _key"
    ),
    (
        "select 1, 2::int2, 1.50 as exact, 0.5::real, 'x'::varchar(3), '\\x00ff'::bytea,"
        " time '12:30', array['a', null], timestamptz '2026-07-01 12:00+02'"
    ),
]
MISTAKES = [
    "selec 1",
    "select missing from orders",
    "table nothing",
    "select amount / 0 from orders",
]
PARAMETERS = {
    "int2": -7,
    "int8": 2**62,
    "numeric": Decimal("10000.00001"),
    "float8": 0.1,
    "bool": True,
    "text": "it's 🪨",
    "bytea": b"\0\xff",
    "date": date(1999, 12, 31),
    "timestamptz": datetime(2026, 3, 29, 1, 30, tzinfo=UTC),
    "interval": timedelta(days=-1, microseconds=5),
    "uuid": UUID(int=2**100),
    "int8[]": [1, None, 2**40],
}


def output_of(*command: str) -> Transcript:
    """Runs a client in a time zone other than UTC, which psql and JDBC send to the server."""
    environment = os.environ | {"TZ": "Europe/Vienna", "PGTZ": "Europe/Vienna", "LC_ALL": "C.UTF-8"}
    ended = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
    yield ended.stdout
    assert ended.returncode == 0 and not ended.stderr, ended.stderr


def with_psql(url: str) -> Transcript:
    commands = [r"\d", r"\dt", r"\di", r"\df", r"\d orders", r"\d+ orders"]
    commands += [r'\d "Customers"', r"\d orders_pkey", f"copy ({ALL_ORDERS}) to stdout"]
    commands += [rf"\copy ({ALL_ORDERS}) to stdout csv header", *QUERIES]
    psql = f"{os.environ['POSTGRES_BIN']}/psql"
    return output_of(psql, "--no-psqlrc", url, *(f"--command={it}" for it in commands))


def with_psycopg(url: str) -> Transcript:
    with psycopg.connect(url) as connection:
        for binary in (False, True):
            for query in QUERIES:
                cursor = connection.execute(query, binary=binary)
                yield query, cursor.statusmessage, [tuple(it) for it in cursor.description or []]
                yield from cursor
            for name, value in PARAMETERS.items():
                query = f"select {'%b' if binary else '%t'}::{name} from orders where _key = %s"
                yield from connection.execute(query, [value, "a"], binary=binary, prepare=True)
        for query in MISTAKES:
            try:
                with connection.transaction():
                    connection.execute(query)
            except psycopg.Error as error:
                yield query, error.sqlstate
        with connection.cursor("pages") as pages:
            pages.execute(ALL_ORDERS)
            yield pages.fetchmany(3)
            yield from connection.execute("select count(*) from orders")
            yield pages.fetchall()
        with connection.pipeline():
            lookup = "select price from orders where _key = %s"
            cursors = [connection.execute(lookup, [key]) for key in "abcdefg"]
        yield [it.fetchall() for it in cursors]
        with connection.cursor().copy(f"copy ({ALL_ORDERS}) to stdout (format binary)") as copy:
            yield b"".join(copy)


def with_asyncpg(url: str) -> Transcript:
    async def collect() -> list[object]:
        seen: list[object] = []
        async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as connection:
            inferred = (
                "select _key from orders where amount = any($1) and due < $2 order by 1 limit $3"
            )
            calls: dict[str, list[Any]] = {query: [] for query in QUERIES}
            calls |= {f"select $1::{name}": [value] for name, value in PARAMETERS.items()}
            calls[inferred] = [[3, 7], date(2030, 1, 1), 5]
            for query, values in calls.items():
                statement = await connection.prepare(query)
                seen += [query, *statement.get_parameters(), *statement.get_attributes()]
                seen += await statement.fetch(*values)
            async with connection.transaction():
                seen += [row async for row in connection.cursor(ALL_ORDERS, prefetch=1)]
            output = io.BytesIO()
            seen.append(await connection.copy_from_table("Customers", output=output, format="csv"))
            return [*seen, sorted(output.getvalue().splitlines())]

    yield from asyncio.run(collect())


def with_sqlalchemy(url: str) -> Transcript:
    engine = sqlalchemy.create_engine(url)
    inspector = sqlalchemy.inspect(engine)
    yield inspector.default_schema_name, inspector.get_schema_names(), inspector.get_view_names()
    yield inspector.has_table("orders"), inspector.has_table("nothing")
    for table in sorted(inspector.get_table_names()):
        yield table, inspector.get_pk_constraint(table), inspector.get_table_comment(table)
        yield from inspector.get_columns(table)
        yield inspector.get_indexes(table), inspector.get_foreign_keys(table)
        yield inspector.get_unique_constraints(table), inspector.get_check_constraints(table)
    metadata = sqlalchemy.MetaData()
    metadata.reflect(engine)
    orders = metadata.tables["orders"]
    query = orders.select().where(orders.c.amount.in_([3, 7]), orders.c.customer.contains("o"))
    with engine.connect() as connection:
        yield from connection.execute(query.order_by(orders.c.due.desc()).limit(5))
    engine.dispose()


def with_pandas(url: str) -> Transcript:
    frames = [pandas.read_sql(query, url) for query in QUERIES]
    for frame in [*frames, pandas.read_sql_table("orders", url).sort_values("_key")]:
        yield frame.dtypes
        yield from frame.itertuples(index=False)


def with_adbc(url: str) -> Transcript:
    with adbc.connect(url) as connection, connection.cursor() as cursor:
        for query in QUERIES:
            cursor.execute(query)
            table = cursor.fetch_arrow_table()
            yield table.schema
            yield from table.to_pylist()
        cursor.execute("select price from orders where _key = $1 and amount > $2", ["a", 1])
        yield cursor.fetchall()
        yield connection.adbc_get_table_schema("orders")
        objects = connection.adbc_get_objects(
            catalog_filter="breccia", db_schema_filter="public", table_name_filter="orders"
        )
        yield objects.read_all().to_pylist()


def with_node(url: str) -> Transcript:
    return output_of("node", f"{os.environ['INSTALLED']}/client.mjs", url, *QUERIES)


def with_jdbc(url: str) -> Transcript:
    program = f"{os.environ['INSTALLED']}/Client.java"
    return output_of("java", "-cp", os.environ["JDBC_JAR"], program, f"jdbc:{url}", *QUERIES)


def with_jupysql(url: str) -> Transcript:
    shell = InteractiveShell.instance()
    shell.user_ns["engine"] = sqlalchemy.create_engine(url)

    def magic(line: str) -> Any:
        with contextlib.redirect_stdout(io.StringIO()):
            return shell.run_line_magic(*line.split(" ", 1))

    magic("load_ext sql")
    magic("sql engine --alias server")
    yield from sorted(str(magic("sqlcmd tables")).splitlines())
    yield magic("sqlcmd columns --table orders")
    yield magic(f"sql {ALL_ORDERS}")
    for chart in ("bar --column customer", "histogram --column price --bins 4"):
        axes = magic(f"sqlplot {chart} --table orders")
        heights = sorted(bar.get_height() for bar in axes.patches)
        assert sum(heights) == 3, heights
        yield chart, heights
        axes.figure.clear()
    magic("sql create table stock as select customer, amount from orders")
    magic("sql delete from stock where amount > 5")
    yield magic("sql select * from stock order by amount")
    magic("sql --close server")


CLIENTS: dict[str, Callable[[str], Transcript]] = {
    "psql": with_psql,
    "psycopg": with_psycopg,
    "asyncpg": with_asyncpg,
    "sqlalchemy": with_sqlalchemy,
    "pandas": with_pandas,
    "adbc": with_adbc,
    "node": with_node,
    "jdbc": with_jdbc,
    "jupysql": with_jupysql,
}
