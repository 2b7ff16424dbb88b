"""Prepares a database for the suite, which holds Breccia to all its requirements for PostgreSQL."""

from sqlalchemy import URL, Engine
from sqlalchemy.dialects.postgresql import provision


@provision.post_configure_engine.for_db("postgresql")
def create_schemas(_url: URL, engine: Engine, _follower: str | None) -> None:
    """Replaces the suite's own setup, which creates the extensions citext and hstore."""
    with engine.begin() as connection:
        for schema in ("test_schema", "test_schema_2"):
            connection.exec_driver_sql(f"create schema if not exists {schema}")
