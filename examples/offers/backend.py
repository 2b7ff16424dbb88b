"""The operations of the price comparison. Each is one idempotent transaction."""

from collections.abc import Sequence
from dataclasses import asdict

from sqlalchemy import delete, select, text, tuple_
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session, selectinload

from models import Observation, Offer, Product, Seller

CHANGES_MAX = 5_000


def publish(catalog: Sequence[Product], session: Session) -> int:
    """Replaces the catalog, and returns how many products were added, changed or removed."""
    old = {it.id: it for it in session.scalars(select(Product))}
    if len(catalog) < 0.9 * len(old):
        raise ValueError(f"the catalog would shrink from {len(old)} to {len(catalog)} products")
    new = {it.id: it for it in catalog}
    changed = {key for key in old | new if old.get(key) != new.get(key)}
    if not old or len(changed) > CHANGES_MAX:
        # A truncated table takes any number of rows, but its change feed restarts.
        session.execute(text("truncate products"))
        rows = [asdict(it) for it in catalog]
    else:
        session.execute(delete(Product).where(Product.id.in_(changed)))
        rows = [asdict(it) for it in catalog if it.id in changed]
    for start in range(0, len(rows), 1000):
        session.execute(insert(Product).values(rows[start : start + 1000]))
    return len(changed)


def record(seen: Observation, session: Session) -> None:
    """Writes an offer, its history and its seller's counters, once for each observation."""
    history = insert(Observation).values(asdict(seen)).on_conflict_do_nothing()
    if session.scalar(history.returning(Observation.id)) is None:
        return
    latest = {"price": seen.price, "seen_at": seen.seen_at}
    offer = insert(Offer).values(product_id=seen.product_id, seller=seen.seller, **latest)
    is_newer = Offer.seen_at < seen.seen_at
    session.execute(offer.on_conflict_do_update("offers_pkey", set_=latest, where=is_newer))
    # The crawlers of one seller wait for each other at this row, so it is written last.
    sums = {"observations": Seller.observations + 1, "price_sum": Seller.price_sum + seen.price}
    seller = insert(Seller).values(name=seen.seller, observations=1, price_sum=seen.price)
    session.execute(seller.on_conflict_do_update("sellers_pkey", set_=sums))


def page(seller: str, after: Offer | None, session: Session) -> Sequence[Offer]:
    """Returns a seller's next five offers with their products, cheapest first."""
    order = (Offer.price, Offer.product_id)
    query = select(Offer).where(Offer.seller == seller).order_by(*order).limit(5)
    if after:
        query = query.where(tuple_(*order) > (after.price, after.product_id))
    return session.scalars(query.options(selectinload(Offer.product))).all()


def leaderboard(session: Session) -> Sequence[Seller]:
    return session.scalars(select(Seller).order_by(Seller.observations.desc()).limit(10)).all()
