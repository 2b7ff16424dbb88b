"""Checks that random samples are fair on a table whose shards differ in size.

The argument is the HTTP address of a node.
"""

import json
import math
import sys
from collections.abc import Iterator

from postgres_session import Request, Result
from rest_session import RestSession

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


def biased_samples(breccia: RestSession) -> Iterator[str]:
    """Yields a description of each query whose samples are not plausible."""
    keys = [f"{at}/" if at < SPREAD_ROWS else f"large/{at}" for at in range(ROWS)]
    breccia.change("POST", "/v1/tables", json.dumps({"name": "skewed", "partition": "before:/"}))
    lines = (json.dumps({"key": key, "value": "v"}) for key in keys)
    breccia.change("POST", "/v1/tables/skewed/import", "\n".join(lines))
    expected = DRAWS * SAMPLE_ROWS * SPREAD_ROWS / ROWS
    for sql in QUERIES:
        drawn: list[str] = []
        for _ in range(DRAWS):
            answer = breccia.answer(Request(sql))
            assert isinstance(answer, Result), (sql, answer)
            drawn += [(row[0] or b"").decode() for row in answer.rows]
        spread = sum(not key.startswith("large") for key in drawn)
        if spread > expected + DEVIATIONS_MAX * math.sqrt(expected):
            yield f"{sql}: drew {spread} rows of the small partitions, instead of about {expected}"
        elif len(set(drawn)) < DRAWS * SAMPLE_ROWS / 3:
            yield f"{sql}: drew only {len(set(drawn))} different rows"
    breccia.change("DELETE", "/v1/tables/skewed")


if __name__ == "__main__":
    if biases := list(biased_samples(RestSession(sys.argv[1]))):
        sys.exit("\n".join(biases))
    print(f"the samples of {len(QUERIES)} queries are fair")
