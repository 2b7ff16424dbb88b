"""Creates the crawl queue."""

import sqlalchemy as sa
from alembic import op

revision = "0003"
down_revision = "0002"


def upgrade() -> None:
    op.create_table(
        "crawl_queue",
        sa.Column("product_id", sa.Integer, primary_key=True),
        sa.Column("seller", sa.String, primary_key=True),
        sa.Column("queued_at", sa.DateTime(timezone=True), nullable=False, index=True),
    )
