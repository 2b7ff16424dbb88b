"""Connects to any node, and retries transactions after a failover or a deadlock."""

import os
import random
import time
from collections.abc import Callable
from typing import TypeVar

from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import Engine, create_engine
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

QUICK_START = "postgresql://localhost:5432,localhost:5433,localhost:5434/breccia"
# A failed connection, lost locks, an unknown outcome, and a node that is busy or cannot serve.
FAILOVER_SQLSTATES = {None, "40001", "40003", "53000", "57P01", "57P03"}
DEADLOCK_SQLSTATE = "40P01"
RETRIED_SQLSTATES = FAILOVER_SQLSTATES | {DEADLOCK_SQLSTATE}
RETRY_SECONDS_MAX = 60
Result = TypeVar("Result")


def connect() -> Engine:
    options = conninfo_to_dict(os.environ.get("OFFERS_URL", QUICK_START), connect_timeout=5)
    return create_engine("postgresql+psycopg://", connect_args=options)


def transact(engine: Engine, work: Callable[[Session], Result]) -> Result:
    """Commits `work`, which must be idempotent: a lost commit may have succeeded."""
    deadline = time.monotonic() + RETRY_SECONDS_MAX
    while True:
        try:
            with Session(engine, expire_on_commit=False) as session, session.begin():
                return work(session)
        except OperationalError as error:
            sqlstate = getattr(error.orig, "sqlstate", None)
            if sqlstate not in RETRIED_SQLSTATES or time.monotonic() > deadline:
                raise
        time.sleep(random.uniform(0, 0.2))
