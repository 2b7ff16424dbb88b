"""Writes the inputs of bench/load.sh: SET commands with random text, and a Parquet file.

bench/python.sh load_inputs.py FOLDER VALUES ROWS
"""

import base64
import random
import sys
from pathlib import Path

from node import open_duckdb


def main(folder: Path, values: int, rows: int) -> None:
    dice = random.Random(1)
    with (folder / "commands").open("wb") as commands:
        for number in range(values):
            value = base64.b64encode(dice.randbytes(750))
            commands.write(b"*3\r\n$3\r\nSET\r\n$12\r\n%012d\r\n$1000\r\n%b\r\n" % (number, value))
    # The keys have twelve digits, as redis-benchmark makes them.
    open_duckdb().execute(
        "copy (select printf('%012d', i) as id, (hash(i) % 1_000_000_000)::bigint as v "
        f"from range({rows}) rows(i)) to '{folder}/rows.parquet'"
    )


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
