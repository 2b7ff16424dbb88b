"""The everyday work of ORMs and migration tools, in their default transactions."""

import contextlib
import os
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any

import pandas
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql

from postgres_transcripts import Transcript, output_of

WRITTEN_TABLES = ["stock", "shops", "knex_migrations", "knex_migrations_lock"]
# This is more than a transaction can buffer.
LARGE_FRAME_ROWS = 110_000
# Printed expressions can differ in redundant casts (docs/sql.md).
STRING_CAST = re.compile(r"::(text|character varying)(\[\])?")
MODELS = orm.registry()
Base: Any = MODELS.generate_base()


class Shop(Base):  # type: ignore[misc]
    __tablename__ = "shops"
    id = sa.Column(sa.BigInteger, sa.Identity(), primary_key=True)
    name = sa.Column(sa.String(20), nullable=False, unique=True)
    visits = sa.Column(sa.Integer, server_default="0")
    opened = sa.Column(sa.DateTime(timezone=True), server_default=sa.func.now())
    items = orm.relationship(
        "Item",
        primaryjoin="Shop.id == foreign(Item.shop_id)",
        cascade="all, delete-orphan",
        order_by="Item.name",
    )


class Item(Base):  # type: ignore[misc]
    __tablename__ = "stock"
    id = sa.Column(sa.Integer, primary_key=True)
    shop_id = sa.Column(sa.BigInteger, nullable=False, index=True)
    name = sa.Column(sa.Text)
    price = sa.Column(sa.Numeric(8, 2), sa.CheckConstraint("price > 0"))
    state = sa.Column(sa.Enum("new", "used", native_enum=False, create_constraint=True))
    details = sa.Column(postgresql.JSONB)
    version = sa.Column(sa.Integer, nullable=False)
    __table_args__ = (sa.UniqueConstraint("shop_id", "name"),)
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


@contextlib.contextmanager
def engine_for(url: str) -> Iterator[Any]:
    engine = sa.create_engine(url)
    try:
        yield engine
    finally:
        engine.dispose()


def with_orm(url: str) -> Transcript:
    with engine_for(url) as engine:
        MODELS.metadata.create_all(engine)
        for work in (add_objects, violate_constraints, change_objects, write_in_bulk):
            with orm.Session(engine) as session:
                yield from work(session)
                yield from shops(session, orm.joinedload)
                session.commit()
                yield from shops(session, orm.selectinload)
        yield from update_a_stale_object(engine)
        MODELS.metadata.drop_all(engine)
        yield sa.inspect(engine).has_table("stock")


def shops(session: Any, loader: Any) -> Transcript:
    """Omits the identities, whose gaps differ between the servers."""
    session.flush()
    session.expire_all()
    query = sa.select(Shop).options(loader(Shop.items)).order_by(Shop.name).limit(10)
    for shop in session.scalars(query).unique():
        items = [(it.name, it.price, it.state, it.details, it.version) for it in shop.items]
        yield shop.name, shop.visits, items


def add_objects(session: Any) -> Transcript:
    for name in ("berlin", "paris", "rome"):
        items = [Item(name=it, price=Decimal("1.005"), details={it: [1]}) for it in "abc"]
        session.add(Shop(name=name, items=items))
    yield session.query(Shop).filter(Shop.items.any(Item.name == "a")).count()
    with orm.Session(session.bind) as other:
        yield other.query(Shop).count()


def violate_constraints(session: Any) -> Transcript:
    session.add(Shop(name="oslo"))
    twins = Shop(name="bern", items=[Item(name="a"), Item(name="a")])
    for bad in (Shop(name="rome"), Shop(name="oslo"), Shop(), Item(shop_id=1, price=0), twins):
        try:
            with session.begin_nested():
                session.add(bad)
        except sa.exc.IntegrityError as error:
            yield error.orig.sqlstate, error.orig.diag.table_name, error.orig.diag.constraint_name


def change_objects(session: Any) -> Transcript:
    yield session.query(Item).delete()
    session.rollback()
    berlin = session.query(Shop).filter_by(name="berlin").with_for_update().one()
    berlin.visits = Shop.visits + 1
    del berlin.items[0]
    for item in berlin.items:
        item.state = "used"
    session.delete(session.query(Shop).filter_by(name="paris").one())
    session.flush()
    session.merge(Shop(id=berlin.id, name="paris"))


def write_in_bulk(session: Any) -> Transcript:
    session.execute(sa.insert(Shop), [{"name": "lyon"}, {"name": "graz"}])
    insert = postgresql.insert(Shop).values([{"name": it} for it in ("lyon", "rome", "riga")])
    upsert = insert.on_conflict_do_update(index_elements=["name"], set_={"visits": Shop.visits + 1})
    upserted = session.scalars(upsert.returning(Shop)).all()
    yield sorted((it.name, it.visits) for it in upserted)
    session.execute(sa.update(Shop), [{"id": it.id, "visits": 7} for it in upserted])
    in_rome = sa.update(Item).where(Item.shop_id == Shop.id, Shop.name == "rome")
    yield session.execute(in_rome.values(price=Item.price * 2)).rowcount
    yield session.execute(sa.delete(Shop).where(~Shop.items.any(), Shop.visits == 0)).rowcount


def update_a_stale_object(engine: Any) -> Transcript:
    with orm.Session(engine) as first, orm.Session(engine) as second:
        for session in (first, second):
            session.query(Item).filter_by(name="a").one().price += 1
        first.commit()
        try:
            second.commit()
        except orm.exc.StaleDataError as error:
            yield error


def with_alembic(url: str) -> Transcript:
    options = {"include_name": lambda name, kind, _: kind != "table" or name in WRITTEN_TABLES}
    with engine_for(url) as engine:
        for migrate in (create_tables, backfill, change_columns, fail_halfway, revert):
            with engine.connect() as connection:
                context = MigrationContext.configure(connection, opts=options)
                try:
                    with context.begin_transaction():
                        migrate(Operations(context))
                except sa.exc.DataError as error:
                    yield error.orig.sqlstate
                # Autogenerate puts the changes to one column in a list.
                changes = compare_metadata(context, MODELS.metadata)
                kinds = [it[0][0] if isinstance(it, list) else it[0] for it in changes]
                yield migrate.__name__, sorted(kinds)
                inspector = sa.inspect(connection)
                yield from inspector.get_columns("stock")
                yield from inspector.get_indexes("stock")
                yield from inspector.get_unique_constraints("stock")
                for check in inspector.get_check_constraints("stock"):
                    yield check["name"], STRING_CAST.sub("", check["sqltext"])
                yield from connection.exec_driver_sql("select * from stock order by id")


def create_tables(op: Any) -> None:
    MODELS.metadata.create_all(op.get_bind())
    rows = [{"id": n, "shop_id": 1, "name": f"part {n}", "version": 1} for n in range(3)]
    op.bulk_insert(Item.__table__, rows)


def backfill(op: Any) -> None:
    op.add_column("stock", sa.Column("code", sa.String(10)))
    op.execute("update stock set code = id * 11")
    op.alter_column("stock", "code", nullable=False)
    op.create_unique_constraint("one_code", "stock", ["code"])


def change_columns(op: Any) -> None:
    op.alter_column("stock", "code", type_=sa.Integer, postgresql_using="code::integer")
    op.alter_column("stock", "name", new_column_name="title", server_default="none")
    op.create_index("by_title", "stock", ["title"])
    op.create_check_constraint("small_code", "stock", "code < 100")


def fail_halfway(op: Any) -> None:
    op.drop_column("stock", "code")
    op.drop_table("shops")
    op.execute("select 1 / 0")


def revert(op: Any) -> None:
    op.drop_index("by_title")
    op.drop_constraint("one_code", "stock")
    op.alter_column("stock", "title", new_column_name="name", server_default=None)
    op.drop_column("stock", "code")


def with_to_sql(url: str) -> Transcript:
    with engine_for(url) as engine:
        orders = pandas.read_sql_table("orders", engine).sort_values("_key", ignore_index=True)
        orders = orders.drop(columns=["_key", "details"])
        for mode in ("fail", "append", "replace", "delete_rows"):
            yield mode, orders.to_sql("stock", engine, if_exists=mode)
            stored = pandas.read_sql_table("stock", engine, index_col="index").sort_index()
            yield stored.dtypes
            yield from stored.itertuples()
        bad = pandas.DataFrame({"n": [1, 2**40]})
        try:
            bad.to_sql("stock", engine, if_exists="replace", dtype=sa.Integer, chunksize=1)
        except pandas.errors.DatabaseError as error:
            yield type(error.__cause__)
        yield from pandas.read_sql('select * from stock order by "index"', engine).itertuples()
        large = pandas.DataFrame({"n": range(LARGE_FRAME_ROWS)})
        in_chunks = {"index": False, "method": "multi", "chunksize": 2000}
        yield large.to_sql("stock", engine, if_exists="replace", **in_chunks)
        yield pandas.read_sql("select count(*), sum(n)::bigint from stock", engine)


def with_batches(url: str) -> Transcript:
    program = f"{os.environ['INSTALLED']}/Batches.java"
    return output_of("java", "-cp", os.environ["JDBC_JAR"], program, f"jdbc:{url}")


def with_knex(url: str) -> Transcript:
    return output_of("node", f"{os.environ['INSTALLED']}/knex.mjs", url)


APPLICATIONS: dict[str, Callable[[str], Transcript]] = {
    "orm": with_orm,
    "alembic": with_alembic,
    "to_sql": with_to_sql,
    "batches": with_batches,
    "knex": with_knex,
}
