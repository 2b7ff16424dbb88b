"""Runs Alembic's commands on the cluster."""

from alembic import context

from database import connect
from models import Base

with connect().connect() as connection:
    context.configure(
        connection=connection,
        target_metadata=Base.metadata,
        version_table="offers_version",
        # Autogenerate would otherwise drop the cluster's other tables, such as `redis`.
        include_name=lambda name, kind, _: kind != "table" or name in Base.metadata.tables,
    )
    with context.begin_transaction():
        context.run_migrations()
connection.engine.dispose()
