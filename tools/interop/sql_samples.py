"""Checks that random samples are fair on a table whose shards differ in size."""

import math
from collections.abc import Iterator

from sql_engines import Breccia

ROWS = 400
# These rows are spread over all shards. The others share one partition.
SPREAD_ROWS = 40
# Each query draws a row with the same probability, and about this many in all.
SAMPLE_ROWS = 10
QUERIES = [
    "select _key from skewed order by random() limit 10",
    "select _key from skewed order by _value, random() * 2 desc limit 10 offset 1",
    "select _key, random() r from skewed order by r limit 10",
    "select _key from skewed qualify row_number() over (order by random()) <= 10",
    "select _key from skewed where random() < 0.025",
]
DRAWS = 12
# A fair query fails less than once in a million runs.
DEVIATIONS_MAX = 7


def biased_samples(breccia: Breccia) -> Iterator[str]:
    """Yields a description of each query whose samples are not plausible."""
    keys = [f"{at}/" if at < SPREAD_ROWS else f"large/{at}" for at in range(ROWS)]
    breccia.load({"name": "skewed", "partition": "before:/"}, [(key, "v") for key in keys])
    expected = DRAWS * SAMPLE_ROWS * SPREAD_ROWS / ROWS
    for sql in QUERIES:
        drawn: list[str] = []
        for _ in range(DRAWS):
            answer = breccia.answer(sql)
            assert not isinstance(answer, str), (sql, answer)
            drawn += [row[0] for row in answer.rows]
        spread = sum(not key.startswith("large") for key in drawn)
        if spread > expected + DEVIATIONS_MAX * math.sqrt(expected):
            yield f"{sql}: drew {spread} rows of the small partitions, instead of about {expected}"
        elif len(set(drawn)) < DRAWS * SAMPLE_ROWS / 3:
            yield f"{sql}: drew only {len(set(drawn))} different rows"
    breccia.change("DELETE", "/v1/tables/skewed")
