"""Imports databases that another build of RocksDB has written, in the current directory.

tools/interop.sh rocksdb_import.py [unittest's arguments]
"""

import base64
import json
import random
import shutil
import unittest
from pathlib import Path
from typing import Any

from rocksdict import DBCompressionType, Options, Rdict

from node import run


def options() -> Any:
    chosen = Options(raw_mode=True)
    chosen.set_compression_type(DBCompressionType.snappy())
    return chosen


def fill(database: Any, prefix: bytes) -> dict[bytes, bytes]:
    """Writes binary rows, flushes half of them, deletes some, and returns those that remain."""
    draws = random.Random(1)
    for number in range(4_000):
        database[prefix + number.to_bytes(2, "big")] = draws.randbytes(4) * draws.randrange(40)
        if number == 2_000:
            database.flush()
    database.delete_range(prefix + b"\x01", prefix + b"\x02")
    del database[prefix + b"\x00\x07"]
    return dict(database.items())


def exported(table: str) -> dict[bytes, bytes]:
    def field(row: dict[str, Any], name: str) -> bytes:
        text: str | None = row.get(name)
        return base64.b64decode(row[f"{name}_base64"]) if text is None else text.encode()

    rows = map(json.loads, run("export", table, "--rows-only").stdout.split("\n")[:-1])
    return {field(row, "key"): field(row, "value") for row in rows}


class Databases(unittest.TestCase):
    def rejected(self, *arguments: str, code: int = 4) -> str:
        """Returns the message of an import that must fail and leave no table."""
        message = run("import", "rejected", *arguments, code=code).stderr
        self.assertNotIn("rejected", run("table", "list").stdout)
        return message

    def test_the_shards_of_a_service_become_one_table(self) -> None:
        rows: dict[bytes, bytes] = {}
        for name in ["shard-1", "shard-2"]:
            database = Rdict(name, options())
            rows |= fill(database, name.encode())
            database.close()
        said = run("import", "pages", "shard-*", "--format", "rocksdb").stdout
        self.assertIn(f"imported {len(rows)} rows from 2 databases", said)
        self.assertEqual(exported("pages"), rows)
        report = json.loads(run("import", "detected", "shard-1", "--json").stdout)
        self.assertEqual(report["rows"], len(rows) // 2)
        self.assertIn("--key", self.rejected("shard-1", "--key", "{id}", code=2))

    def test_mistaken_paths_and_a_missing_log_are_named(self) -> None:
        Path("all").mkdir()
        database = Rdict("all/one", options())
        fill(database, b"row")
        database.close()
        # Without this file of rocksdict, the directory has nothing that looks like data.
        Path("all/one/rocksdict-config.json").unlink()
        for argument in ["all", "all/*", "all/one/CURRENT"]:
            self.assertIn("all/one is a RocksDB database", self.rejected(argument, code=2))
        self.assertNotIn("warning", run("import", "whole", "all/one").stderr)
        for log in Path("all/one").glob("*.log"):
            log.unlink()
        self.assertIn("has no write-ahead log", run("import", "flushed", "all/one").stderr)

    def test_lost_writes_stop_an_import_and_a_torn_tail_is_a_warning(self) -> None:
        database = Rdict("damaged", options())
        for number in range(200):
            database[bytes([number])] = b"row"
        # Closing the database would flush its log.
        shutil.copytree("damaged", "crashed")
        database.close()
        [log] = Path("crashed").glob("*.log")
        records = bytearray(log.read_bytes())
        log.write_bytes(records[:-1])
        self.assertIn("incomplete record", run("import", "torn", "crashed", "--replace").stderr)
        self.assertEqual(len(exported("torn")), 199)

        records[len(records) // 10 + 5] ^= 0x40
        log.write_bytes(records)
        self.assertIn(f"in the middle of {log.name}", self.rejected("crashed"))
        run("import", "salvaged", "crashed", "--allow-incomplete-source")
        self.assertEqual(len(exported("salvaged")), 20)

        [manifest] = Path("damaged").glob("MANIFEST-*")
        manifest.write_bytes(manifest.read_bytes()[:-40])
        self.assertIn("truncated MANIFEST", self.rejected("damaged", "--replace"))

    def test_a_database_must_be_closed_and_its_column_family_unambiguous(self) -> None:
        database = Rdict("service", options())
        family = database.create_column_family("links", options())
        fill(database, b"page")
        links = fill(family, b"link")
        self.assertIn("checkpoint", self.rejected("service"))
        family.close()
        database.close()
        self.assertIn("default, links; choose one with --column-family", self.rejected("service"))
        run("import", "links", "service", "--column-family", "links")
        self.assertEqual(exported("links"), links)

    def test_nothing_is_written_if_a_later_database_cannot_be_read(self) -> None:
        good = Rdict("part-1", options())
        fill(good, b"row")
        good.close()
        # For Python's own objects, rocksdict orders the keys with a comparator of its own.
        ordered = Rdict("part-2")
        ordered[1] = "one"
        ordered.close()
        message = self.rejected("part-1", "part-2")
        self.assertIn("part-2: its keys are ordered by the comparator rocksdict,", message)


if __name__ == "__main__":
    unittest.main()
