"""Writes the inputs of bench/imports.sh: two versions of the flights, in three formats.

bench/python.sh import_inputs.py FOLDER FLIGHTS
"""

import sys
from pathlib import Path

from node import open_duckdb

FORMATS = {"csv": "csv", "ndjson": "json", "parquet": "parquet"}


def main(folder: Path, flights: Path) -> None:
    database = open_duckdb()
    database.execute(
        "create table flights as select row_number() over () as id, * "
        f"from read_csv('{flights}', nullstr = 'NA', types = {{'time_hour': 'varchar'}})"
    )
    for version in ["first", "second"]:
        for extension, name in FORMATS.items():
            database.execute(f"copy flights to '{folder}/{version}.{extension}' (format {name})")
        database.execute("update flights set distance = distance + 1")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
