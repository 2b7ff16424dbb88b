"""The table of indexes.py, whose rows follow from their numbers, and the interface of a database."""

import abc
import enum
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# All keys are numbers of ten digits.
FIRST_KEY = 10**9
# This many rows have each value of the indexed column, `due`.
GROUP_ROWS = 20
# A prime that scatters the values of `due` over the keys.
STRIDE = 2_654_435_761
# Values of `due` from here on are later than those of all loaded rows.
LATER = 10**8
PRICES = 9_973
TITLE = "A product with an ordinary name and the number "

Row = tuple[Any, ...]


class Request(enum.Enum):
    GET = "get"
    BY_KEY = "query by key"
    BY_INDEX = "query by index"
    # Replaces a loaded row, with another value of `due`.
    PUT = "put"
    # Writes a row that none of the reads returns.
    PUT_OTHER = "put of another row"


QUERIES = {
    Request.BY_KEY: "select price from offers where _key = $1",
    Request.BY_INDEX: "select _key, due, price, title from offers where due = $1",
}
NEXT = f"select _key, due, price, title from offers order by due limit {GROUP_ROWS}"


@dataclass(frozen=True)
class Offers:
    rows: int

    @property
    def groups(self) -> int:
        return self.rows // GROUP_ROWS

    def columns_sql(self, divide: str = "/") -> str:
        """Returns the columns of row number `i`, given the operator of integer division."""
        return (
            f"cast({FIRST_KEY} + i as text) as id, "
            f"(i * {STRIDE} % {self.rows}) {divide} {GROUP_ROWS} as due, "
            f"i % {PRICES} as price, '{TITLE}' || i as title"
        )

    def group(self, due: int) -> list[Row]:
        """Returns the rows with this value, in key order."""
        inverse = pow(STRIDE, -1, self.rows)
        ranks = range(due * GROUP_ROWS, (due + 1) * GROUP_ROWS)
        numbers = sorted(rank * inverse % self.rows for rank in ranks)
        return [(str(FIRST_KEY + it), due, it % PRICES, f"{TITLE}{it}") for it in numbers]

    def arguments(self, request: Request) -> range:
        """Returns the keys or values from which each request draws one."""
        if request is Request.BY_INDEX:
            return range(self.groups)
        first = 2 * FIRST_KEY if request is Request.PUT_OTHER else FIRST_KEY
        return range(first, first + self.rows)


@dataclass(frozen=True)
class Setup:
    folder: Path
    port: int
    offers: Offers
    memory_mebibytes: int


class Database(abc.ABC):
    """A database with the table `offers`, which is not running until it is started."""

    # The cheapest way to read a row.
    get = Request.BY_KEY
    has_concurrent_writers = True

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.offers = setup.offers

    @abc.abstractmethod
    def start(self) -> None: ...

    @abc.abstractmethod
    def stop(self) -> None: ...

    @abc.abstractmethod
    def load(self) -> None:
        """Creates and fills the table."""

    @abc.abstractmethod
    def query(self, sql: str, argument: str | int | None = None) -> list[Row]: ...

    @abc.abstractmethod
    def rate(self, request: Request, seconds: int, connections: int) -> float:
        """Returns the requests per second. Fails if any request does."""

    def create_index(self) -> None:
        """Builds the index, unless it exists."""
        self.query("create index if not exists by_due on offers (due)")

    def drop_index(self) -> None:
        self.query("drop index if exists by_due")

    def put(self, rows: list[Row]) -> None:
        self.query(upsert(", ".join(map(repr, rows))))

    def settle(self) -> None:
        """Waits for background work that would disturb the next measurement."""
        return

    def peak_mebibytes(self) -> float | None:
        """Returns the peak of resident memory since the start, if it is that of one process."""
        return None


def upsert(values: str) -> str:
    return (
        f"insert into offers values {values} on conflict (_key) do update "
        "set due = excluded.due, price = excluded.price, title = excluded.title"
    )
