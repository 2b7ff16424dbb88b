"""Allows larger prices, and tenths of a cent."""

import sqlalchemy as sa
from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    op.alter_column("offers", "price", type_=sa.Numeric(12, 3))
