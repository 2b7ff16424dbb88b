"""Creates the tables."""

import sqlalchemy as sa
from alembic import op

revision = "0001"
down_revision = None


def upgrade() -> None:
    op.create_table(
        "products",
        sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("ean", sa.String, nullable=False, unique=True),
        sa.Column("title", sa.String, nullable=False),
        sa.Column("brand", sa.String, index=True),
    )
    op.create_table(
        "offers",
        sa.Column("product_id", sa.Integer, primary_key=True),
        sa.Column("seller", sa.String, primary_key=True),
        sa.Column("price", sa.Numeric(8, 2), nullable=False),
        sa.Column("seen_at", sa.DateTime(timezone=True), nullable=False),
        sa.CheckConstraint("price > 0", name="positive_price"),
        sa.Index("offers_by_seller", "seller", "price", "product_id"),
    )
    op.create_table(
        "offer_history",
        sa.Column("product_id", sa.Integer, primary_key=True),
        sa.Column("seller", sa.String, primary_key=True),
        sa.Column("id", sa.Uuid, primary_key=True),
        sa.Column("price", sa.Numeric, nullable=False),
        sa.Column("seen_at", sa.DateTime(timezone=True), nullable=False),
    )
    op.create_table(
        "sellers",
        sa.Column("name", sa.String, primary_key=True),
        sa.Column("observations", sa.Integer, nullable=False),
        sa.Column("price_sum", sa.Numeric, nullable=False),
    )
