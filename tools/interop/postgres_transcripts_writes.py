"""Writes through real clients in autocommit mode. Each function creates the table `stock`."""

import asyncio
import os
import tempfile
from collections.abc import Callable
from decimal import Decimal

import adbc_driver_postgresql.dbapi as adbc
import asyncpg
import pandas
import psycopg
import sqlalchemy

from postgres_transcripts import PARAMETERS, Transcript, output_of

CREATE = (
    "create table stock (id serial primary key, name varchar(8) not null,"
    " n int default 0 check (n >= 0), price numeric(8,2))"
)
ALL_STOCK = "select * from stock order by id"
WRITES = [
    CREATE,
    "insert into stock (name, price) values ('zoë', 1.005), ('bob', null) returning *",
    "insert into stock values (1, 'eve', 5) on conflict (id) do update set n = excluded.n",
    "update stock set price = price * 1.1 where n > 0 returning old.price, new.price",
    "delete from stock where price is null",
    "alter table stock rename price to cost",
]
VIOLATIONS = [
    "insert into stock values (7, 'new'), (1, 'again')",
    "update stock set n = n - 6",
    "update stock set name = null where id = 1",
]
ORDERS = "select _key as id, customer, amount, weight, paid, due, placed from orders"


def with_psql(url: str) -> Transcript:
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as file:
        print('name,cost\n"a,b",2.5\n🪨,', file=file, flush=True)
        load = rf"\copy stock (name, cost) from '{file.name}' csv header"
        commands = [*WRITES, load, ALL_STOCK, r"\d stock", "truncate stock", ALL_STOCK]
        psql = f"{os.environ['POSTGRES_BIN']}/psql"
        yield from output_of(psql, "--no-psqlrc", url, *(f"--command={it}" for it in commands))


def with_psycopg(url: str) -> Transcript:
    with psycopg.connect(url, autocommit=True) as connection, connection.cursor() as cursor:
        for statement in WRITES + VIOLATIONS:
            try:
                cursor.execute(statement)
                yield statement, cursor.statusmessage, cursor.description and cursor.fetchall()
            except psycopg.IntegrityError as error:
                yield statement, error.sqlstate, error.diag.table_name, error.diag.constraint_name
        cursor.executemany("insert into stock values (%s, %s)", [(10, "a"), (11, "b")])
        yield cursor.rowcount
        with cursor.copy("copy stock (id, name) from stdin") as copy:
            copy.write_row([12, "tab\t"])
        for number, (name, value) in enumerate(PARAMETERS.items()):
            cursor.execute(f"alter table stock add c{number} {name}")
            cursor.execute(f"update stock set c{number} = %t where id = 10", [value])
            cursor.execute(f"update stock set c{number} = %b where id = 11", [value])
            # This prepared statement outlives the schema changes.
            cursor.execute("update stock set n = n + 1 where id = %s", [12], prepare=True)
        yield from cursor.execute(ALL_STOCK)


def with_asyncpg(url: str) -> Transcript:
    async def collect() -> list[object]:
        async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as connection:
            seen = [await connection.execute(statement) for statement in WRITES]
            insert = await connection.prepare("insert into stock values ($1, $2, $3, $4)")
            await insert.executemany([(10, "a", 1, Decimal("2.5")), (11, "b", None, None)])
            records = [(12, "🪨", 3, Decimal("0.125"))]
            seen.append(await connection.copy_records_to_table("stock", records=records))
            update = "update stock set n = n + $1 where id = any($2) returning n"
            seen.append(await connection.fetchval(update, 2, [10, 99]))
            return [*seen, *insert.get_parameters(), *await connection.fetch(ALL_STOCK)]

    yield from asyncio.run(collect())


def with_sqlalchemy(url: str) -> Transcript:
    engine = sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT")
    stock = sqlalchemy.Table(
        "stock",
        sqlalchemy.MetaData(),
        sqlalchemy.Column("id", sqlalchemy.Integer, primary_key=True),
        sqlalchemy.Column("name", sqlalchemy.String(8), nullable=False, index=True),
        sqlalchemy.Column("n", sqlalchemy.Integer, server_default="0"),
        sqlalchemy.CheckConstraint("n >= 0"),
    )
    stock.metadata.create_all(engine)
    with engine.connect() as connection:
        # The ORM matches new objects with their ids in this way.
        insert = stock.insert().returning(stock, sort_by_parameter_order=True)
        yield from connection.execute(insert, [{"name": name} for name in "cab"])
        yield connection.execute(stock.update().values(n=stock.c.n + 1)).rowcount
        yield connection.execute(stock.delete().where(stock.c.name == "a")).rowcount
        yield from connection.execute(stock.select().order_by(stock.c.id))
    inspector = sqlalchemy.inspect(engine)
    yield from inspector.get_columns("stock")
    yield inspector.get_pk_constraint("stock"), inspector.get_check_constraints("stock")
    yield inspector.get_indexes("stock")
    engine.dispose()


def with_pandas(url: str) -> Transcript:
    engine = sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT")
    orders = pandas.read_sql(ORDERS, engine)
    for mode in ("fail", "replace", "append"):
        yield orders.to_sql("stock", engine, index=False, if_exists=mode)
    yield from pandas.read_sql(ALL_STOCK, engine).itertuples(index=False)
    engine.dispose()


def with_adbc(url: str) -> Transcript:
    with adbc.connect(url, autocommit=True) as connection, connection.cursor() as cursor:
        cursor.execute(ORDERS)
        orders = cursor.fetch_arrow_table()
        for mode in ("create", "append"):
            yield cursor.adbc_ingest("stock", orders, mode=mode)
        cursor.execute(ALL_STOCK)
        yield from cursor.fetch_arrow_table().to_pylist()


# The programs for Node.js and JDBC have their own writes.
WRITERS: dict[str, Callable[[str], Transcript]] = {
    "psql": with_psql,
    "psycopg": with_psycopg,
    "asyncpg": with_asyncpg,
    "sqlalchemy": with_sqlalchemy,
    "pandas": with_pandas,
    "adbc": with_adbc,
}
