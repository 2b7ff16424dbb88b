"""The tables of the price comparison."""

from datetime import datetime
from decimal import Decimal
from uuid import UUID

from sqlalchemy import CheckConstraint, DateTime, Index, Numeric
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, mapped_column, relationship


class Base(MappedAsDataclass, DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "products"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    ean: Mapped[str] = mapped_column(unique=True)
    title: Mapped[str]
    brand: Mapped[str | None] = mapped_column(index=True)


class Offer(Base):
    __tablename__ = "offers"
    __table_args__ = (
        CheckConstraint("price > 0", name="positive_price"),
        Index("offers_by_seller", "seller", "price", "product_id"),
    )
    product_id: Mapped[int] = mapped_column(primary_key=True)
    seller: Mapped[str] = mapped_column(primary_key=True)
    price: Mapped[Decimal] = mapped_column(Numeric(12, 3))
    seen_at: Mapped[datetime] = mapped_column(DateTime(timezone=True))
    # There are no foreign keys, so an offer can outlive its product.
    product: Mapped[Product | None] = relationship(
        primaryjoin="foreign(Offer.product_id) == Product.id", viewonly=True, init=False
    )


class Observation(Base):
    __tablename__ = "offer_history"
    product_id: Mapped[int] = mapped_column(primary_key=True)
    seller: Mapped[str] = mapped_column(primary_key=True)
    id: Mapped[UUID] = mapped_column(primary_key=True)
    price: Mapped[Decimal]
    seen_at: Mapped[datetime] = mapped_column(DateTime(timezone=True))


class Seller(Base):
    __tablename__ = "sellers"
    name: Mapped[str] = mapped_column(primary_key=True)
    observations: Mapped[int]
    price_sum: Mapped[Decimal]


class Crawl(Base):
    __tablename__ = "crawl_queue"
    product_id: Mapped[int] = mapped_column(primary_key=True)
    seller: Mapped[str] = mapped_column(primary_key=True)
    queued_at: Mapped[datetime] = mapped_column(DateTime(timezone=True), index=True)
