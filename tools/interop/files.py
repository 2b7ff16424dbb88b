"""Exchanges files with pyarrow, DuckDB and openpyxl, in the current directory.

tools/interop.sh files.py [unittest's arguments]
"""

import datetime as dt
import json
import unittest
import zipfile
from decimal import Decimal
from pathlib import Path
from typing import Any

import openpyxl
import pyarrow as pa
import pyarrow.parquet as pq
from pyarrow.parquet import encryption

from node import open_duckdb, query, rows_of, run, types_of, values_of

LAST_MOMENT = dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC)
LARGE = Decimal("123456789012345678901234567890.12345678")
# For each column: its Arrow type, its value, the type that an import declares, and the stored JSON.
COLUMNS: dict[str, tuple[Any, Any, str, Any]] = {
    "small": (pa.int8(), -7, "integer", -7),
    "huge": (pa.uint64(), 2**64 - 1, "decimal(20,0)", 2**64 - 1),
    "single": (pa.float32(), 0.1, "float", "0.1"),
    "flag": (pa.bool_(), True, "boolean", True),
    "price": (pa.decimal128(9, 2), Decimal("-0.50"), "decimal(9,2)", "-0.50"),
    "large": (pa.decimal128(38, 8), LARGE, "decimal(38,8)", str(LARGE)),
    "day": (pa.date32(), dt.date(2024, 2, 29), "date", "2024-02-29"),
    "until": (pa.timestamp("us", "UTC"), LAST_MOMENT, "timestamp", "9999-12-31T23:59:59Z"),
    "clock": (pa.time64("us"), dt.time(9, 30), "text", "09:30:00"),
    "name": (pa.large_string(), 'Zoë "Z"\n', "text", 'Zoë "Z"\n'),
    "kind": (pa.dictionary(pa.int8(), pa.string()), "a", "text", "a"),
    "bytes": (pa.binary(), b"\xff", "text", "base64:/w=="),
    "tags": (pa.list_(pa.string()), ["x", None], "json", ["x", None]),
    "counts": (pa.map_(pa.int32(), pa.int64()), [(1, 2)], "json", {"1": 2}),
    "place": (pa.struct({"lat": pa.float64()}), {"lat": 1.5}, "json", {"lat": "1.5"}),
}


def sample() -> Any:
    """Returns a table with a row of values and a row of nulls."""
    columns = {name: pa.array([value, None], kind) for name, (kind, value, _, _) in COLUMNS.items()}
    return pa.table({"id": [1, 2], **columns})


def rejected(*arguments: str) -> str:
    """Returns the message of an import that must fail and leave no table."""
    message = run("import", "rejected", *arguments, "--key", "{id}", code=4).stderr
    run("table", "describe", "rejected", code=4)
    return message


class Parquet(unittest.TestCase):
    def test_all_types_and_compressions_are_imported(self) -> None:
        values = {name: stored for name, (_, _, _, stored) in COLUMNS.items()}
        types = {name: declared for name, (_, _, declared, _) in COLUMNS.items()}
        for codec in ["none", "snappy", "gzip", "zstd", "lz4"]:
            # Spark writes INT96 timestamps, which have no zone.
            is_int96 = codec == "snappy"
            options = {"compression": codec, "use_deprecated_int96_timestamps": is_int96}
            pq.write_table(sample(), codec, row_group_size=1, **options)
            run("import", codec, codec, "--key", "{id}")
            until = {"until": "9999-12-31T23:59:59"} if is_int96 else {}
            expected = [{"id": 1, **values, **until}, {"id": 2, **dict.fromkeys(COLUMNS)}]
            self.assertEqual(values_of(codec), expected)
            self.assertEqual(types_of(codec), {"id": "integer", **types})

    def test_pyarrow_and_duckdb_read_an_export_and_an_import_restores_it(self) -> None:
        pq.write_table(sample(), "sample.parquet")
        run("import", "sample", "sample.parquet", "--key", "{id}")
        run("put", "sample", "3", '{"id":3,"price":"free","other":1}')
        run("put", "sample", "4", "no JSON")
        exported = run("export", "sample", "--format", "parquet", "--to", "out")
        self.assertIn("2 rows do not match", exported.stderr)
        self.assertEqual(json.loads(Path("out/_SUCCESS").read_text())["rows"], 4)
        names = ["huge", "flag", "price", "large", "day", "until", "name"]
        expected = rows_of(sample().select(names))
        self.assertEqual(rows_of(pq.read_table("out").select(names))[:2], expected)
        selected = open_duckdb().sql("from 'out/*.parquet' order by _key limit 2").to_arrow_table()
        self.assertEqual(rows_of(selected.select(names)), expected)
        run("import", "restored", "out")
        self.assertEqual(values_of("restored"), values_of("sample"))
        self.assertEqual(types_of("restored"), types_of("sample"))
        again = run("export", "sample", "--format", "parquet", "--to", "out", code=4)
        self.assertIn("choose an empty directory", again.stderr)

    def test_versions_expiry_times_and_states_are_restored_byte_for_byte(self) -> None:
        for table, options in [
            ("history", ["--kind", "versioned", "--column", "n:float"]),
            ("expiring", []),
            ("counts", ["--monoid", "sum:i64"]),
        ]:
            run("table", "create", table, *options)
            run("table", "create", f"{table}-copy", *options)
        run("put", "history", "k", '{ "n": 1.50 }', "--version", "2026-01-01")
        run("del", "history", "k")
        run("put", "expiring", "base64:k", "v", "--ttl", "1d")
        run("merge", "counts", "k", "5")
        for table in ["history", "expiring", "counts"]:
            run("export", table, "--values", "--format", "parquet", "--to", table)
            run("import", f"{table}-copy", table)
            original = run("export", table, "--rows-only").stdout
            self.assertEqual(run("export", f"{table}-copy", "--rows-only").stdout, original)
            self.assertEqual(pq.read_table(table).num_rows, len(original.splitlines()))

    def test_the_partitions_that_duckdb_writes_become_columns(self) -> None:
        peer = open_duckdb()
        peer.execute(
            "create table sales as select i as id, date '2026-01-01' + (i % 3)::int as day, "
            "(i / 7)::decimal(12, 2) as price, if(i = 5, 'nan'::double, i) as weight, "
            "'{\"a\": 1}'::json as more, uuid '01234567-89ab-cdef-0123-456789abcdef' as token "
            "from range(100) rows(i)"
        )
        peer.execute("copy sales to 'lake' (format parquet, partition_by day)")
        imported = run("import", "sales", "lake", "--key={id}", "--version=day", "--null=NaN")
        self.assertIn("100 rows from 3 files", imported.stdout)
        self.assertEqual(query("select id from sales where weight is null"), [(5,)])
        sql = "select day, sum(price), count(*), max(token::text) from sales group by 1 order by 1"
        self.assertEqual(query(sql), peer.execute(sql).fetchall())
        self.assertEqual(values_of("sales")[0]["more"], {"a": 1})

    def test_a_bad_file_is_named_and_nothing_is_written(self) -> None:
        Path("several").mkdir()
        pq.write_table(sample(), "several/a.parquet")
        whole = Path("several/a.parquet").read_bytes()
        Path("several/b.parquet").write_bytes(whole[:-20])
        self.assertIn("several/b.parquet: the Parquet file is truncated", rejected("several"))
        pq.write_table(sample().drop_columns("day"), "several/b.parquet")
        self.assertIn('several/a.parquet has "day"', rejected("several/*.parquet"))
        run("import", "different", "several", "--key", "{_file}/{id}", "--allow-different-columns")
        self.assertEqual(query("select count(*), count(day) from different"), [(4, 1)])
        pq.write_table(sample(), "brotli.parquet", compression="brotli")
        self.assertIn("compressed with Brotli", rejected("brotli.parquet"))

    def test_an_encrypted_file_is_rejected(self) -> None:
        for is_footer_plain in [False, True]:
            properties = encryption.create_encryption_properties(
                footer_key=b"0123456789abcdef", plaintext_footer=is_footer_plain
            )
            pq.write_table(sample(), "secret.parquet", encryption_properties=properties)
            self.assertIn("the Parquet file is encrypted", rejected("secret.parquet"))


def load(table: str, rows: Any, code: int = 0) -> str:
    """Imports an Arrow table as a Parquet file, and returns the messages."""
    pq.write_table(rows, "rows.parquet")
    return run("import", table, "rows.parquet", "--key", "{id}", code=code).stderr


class ParquetValues(unittest.TestCase):
    def test_the_infinities_and_intervals_of_duckdb_are_kept_or_rejected(self) -> None:
        open_duckdb().execute(
            "copy (select 1 id, date 'infinity' d, timestamp '-infinity' t, date '12000-01-01' far, "
            "date '0044-03-15 (BC)' bc, [timestamptz 'infinity'] ts, time '24:00' midnight, "
            "interval '2 years' i, [interval '13 months 2 days 61.5 seconds'] spans) to 'e.parquet'"
        )
        self.assertIn("--null='Infinity'", rejected("e.parquet"))
        texts = [f"--column={name}:text" for name in ["d", "t", "far", "bc"]]
        run("table", "create", "edges", *texts)
        run("import", "edges", "e.parquet", "--key", "{id}")
        expected = ("Infinity", "-Infinity", "+12000-01-01", "-0043-03-15", "2 years")
        self.assertEqual(query("select d, t, far, bc, i from edges"), [expected])
        [row] = values_of("edges")
        self.assertEqual(row["ts"], ["Infinity"])
        self.assertEqual(row["midnight"], "24:00:00")
        self.assertEqual(row["spans"], ["1 year 1 month 2 days 1 minute 1.5 seconds"])

    def test_a_page_with_a_wrong_checksum_is_rejected(self) -> None:
        file, number = Path("flipped.parquet"), 123456789
        options = {"compression": "none", "write_statistics": False, "write_page_checksum": True}
        pq.write_table(pa.table({"id": [number]}), file, **options)
        right, wrong = number.to_bytes(8, "little"), (number ^ 1).to_bytes(8, "little")
        file.write_bytes(file.read_bytes().replace(right, wrong))
        self.assertIn("checksum", rejected(file.name))

    def test_durations_are_seconds_in_every_unit(self) -> None:
        span = dt.timedelta(seconds=-90.5)
        for unit in ["ms", "ns", "us"]:
            kind = pa.duration(unit)
            columns = {"one": pa.array([span], kind), "many": pa.array([[span]], pa.list_(kind))}
            self.assertIn("as seconds", load("spans", pa.table({"id": [unit], **columns})))
        self.assertEqual(query("select one, many from spans"), [(Decimal("-90.5"), "[-90.5]")] * 3)

    def test_the_index_and_periods_of_pandas_and_reserved_names_become_columns(self) -> None:
        period = {
            "ARROW:extension:name": "pandas.period",
            "ARROW:extension:metadata": '{"freq": "M"}',
        }
        index = {"kind": "range", "name": "id", "start": 1, "stop": 5, "step": 2}
        fields = [pa.field("month", pa.int64(), metadata=period), pa.field("_value", pa.int64())]
        schema = pa.schema(fields, {"pandas": json.dumps({"index_columns": [index]})})
        frame = pa.table([[672, -1], [7, 8]], schema=schema)
        self.assertIn("column _value is imported as value_", load("frame", frame))
        rows = query("select id, month, value_ from frame order by id")
        self.assertEqual(rows, [(1, "2026-01", 7), (3, "1969-12", 8)])
        self.assertIn("the file does not have", load("frame", frame.slice(1), code=4))

    def test_only_a_precision_that_an_import_chose_is_widened(self) -> None:
        run("table", "create", "declared", "--column", "price:decimal(3,2)")
        for price, code in [("9.99", 0), ("120.50", 4), ("0.125", 4)]:
            rows = pa.table({"id": [price], "price": [Decimal(price)]})
            load("chosen", rows)
            load("declared", rows, code)
        load("chosen", rows.slice(0, 0))
        self.assertEqual(query("select sum(price) from chosen"), [(Decimal("130.615"),)])
        self.assertEqual(types_of("chosen")["price"], "decimal(6,3)")
        self.assertEqual(types_of("declared")["price"], "decimal(3,2)")


class Workbooks(unittest.TestCase):
    def test_no_cell_is_changed_without_a_message(self) -> None:
        book = openpyxl.Workbook()
        book.active.append(["Net\nprice", "id", "part", "code", "lap", "twice"])
        book.active.append([1000.10 - 1000, 1, "1.1", "12E3", dt.time(0, 1, 2, 345000), "=A2*2"])
        book.active.append([1.125, 2, "1.10", "7E2"])
        book.save("cells.xlsx")
        # Each entry's own header gets another modification time than the directory has.
        saved = bytearray(Path("cells.xlsx").read_bytes())
        with zipfile.ZipFile("cells.xlsx") as archive:
            for entry in archive.infolist():
                saved[entry.header_offset + 10] ^= 1
        Path("cells.xlsx").write_bytes(saved)
        run("table", "create", "cells", "--column", "Net\nprice:decimal(9,2)")
        self.assertIn("the formula in F2 has no saved result", rejected("cells.xlsx"))
        run("import", "cells", "cells.xlsx", "--key", "{id}", "--round", "--null", "=")
        self.assertEqual(
            [list(value.values()) for value in values_of("cells")],
            [
                ["0.10", 1, "1.1", "12E3", "00:01:02.345", None],
                ["1.13", 2, "1.10", "7E2", None, None],
            ],
        )
        run("import", "commas", "cells.xlsx", "--key", "{id}", "--decimal=comma", "--null", "=")
        self.assertEqual(values_of("commas")[1]["Net\nprice"], "1.125")

    def test_text_cells_with_decimal_commas_get_advice_that_works(self) -> None:
        book = openpyxl.Workbook()
        for row in [["id", "amount"], [1, "9,50"], [2, "100,25"]]:
            book.active.append(row)
        book.save("amounts.xlsx")
        said = run("import", "text_amounts", "amounts.xlsx", "--key={id}").stderr
        self.assertIn("--decimal comma", said)
        run("import", "comma_amounts", "amounts.xlsx", "--key={id}", "--decimal=comma")
        self.assertEqual(query("select max(amount) from comma_amounts"), [(100.25,)])

    def test_a_format_for_codes_keeps_their_zeros(self) -> None:
        book = openpyxl.Workbook()
        for row in [["id", "zip", "long", "n"], [1, 1234, 12340001, 5], [2, 912345, 7, 6]]:
            book.active.append(row)
        for column, code in [("B", "00000"), ("C", "00000\\-0000"), ("D", "0.00")]:
            for cell in book.active[column]:
                cell.number_format = code
        book.save("codes.xlsx")
        run("import", "codes", "codes.xlsx", "--key={id}")
        expected = [("01234", "01234-0001", 5), ("912345", "00000-0007", 6)]
        self.assertEqual(query("select zip, long, n from codes order by id"), expected)

    def test_a_sheet_is_read_like_its_csv_with_exact_dates_and_numbers(self) -> None:
        book = openpyxl.Workbook()
        sheet = book.active
        sheet.title = "Orders"
        for row in [
            [None, "Orders, by day"],
            [],
            [None, "id", "zip", "day", "at", "price", "paid", "note"],
            [None, 1, "01234", dt.date(2024, 2, 29), dt.datetime(2024, 3, 1), 0.1 + 0.2, True],
            [None, 2, "10001", dt.date(1999, 1, 1), dt.datetime(2024, 3, 1, 9, 30), 1234.5, False],
            [None, "Total", None, None, None, 1234.8],
        ]:
            sheet.append(row)
        sheet["H5"] = 'a, "b"\nc'
        sheet["F5"].number_format = "#,##0.00 €"
        sheet["XFD100000"].number_format = "0.00"
        book.create_sheet("Other").append(["id"])
        book["Other"].append([9])
        book.save("book.xlsx")
        imported = run("import", "orders", "book.xlsx", "--key", "{id}")
        self.assertIn("use --sheet: Other", imported.stderr)
        types = ["integer", "text", "date", "timestamp", "float", "boolean", "text"]
        self.assertEqual(list(types_of("orders").values()), types)
        self.assertEqual(
            [list(value.values()) for value in values_of("orders")],
            [
                [1, "01234", "2024-02-29", "2024-03-01", "0.3", True, None],
                [2, "10001", "1999-01-01", "2024-03-01 09:30:00", "1234.5", False, 'a, "b"\nc'],
            ],
        )
        run("import", "other", "book.xlsx", "--key", "{id}", "--sheet", "Other")
        self.assertEqual(values_of("other"), [{"id": 9}])
        self.assertIn("its sheets are Orders, Other", rejected("book.xlsx", "--sheet", "None"))


def parquet_of(**columns: list[Any]) -> str:
    pq.write_table(pa.table(columns), "columns.parquet")
    return "columns.parquet"


class MixedFormats(unittest.TestCase):
    def test_a_key_with_another_spelling_replaces_its_row(self) -> None:
        Path("float.json").write_text('{"id":1.0}')
        Path("day.csv").write_text("id\n2026-01-01 00:00:00\n")
        run("table", "create", "key_integer", "--column", "id:integer")
        run("table", "create", "key_date", "--column", "id:date")
        for table, source, key, other in [
            ("key_float", 1.0, "1.0", "1"),
            ("key_float", "float.json", "1.0", "1"),
            ("key_integer", 1.0, "1", "1.0"),
            ("key_integer", "float.json", "1", "1.0"),
            ("key_time", dt.datetime(2026, 1, 1), "2026-01-01T00:00:00", "2026-01-01"),
            ("key_date", "day.csv", "2026-01-01", "2026-01-01 00:00:00"),
        ]:
            file = source if isinstance(source, str) else parquet_of(id=[source])
            run("import", table, file, "--key={id}")
            Path("other.csv").write_text(f"id\n{other}\n")
            run("import", table, "other.csv", "--key={id}")
            self.assertEqual(query(f"select _key from {table}"), [(key,)])

    def test_whole_floats_keep_a_column_of_integers(self) -> None:
        for value, expected in [(7, "integer"), (8.0, "integer"), (8.5, "decimal(20,1)")]:
            run("import", "whole", parquet_of(id=[1, 2], n=[value, None]), "--key={id}")
            self.assertEqual(types_of("whole")["n"], expected)
            self.assertEqual(query("select sum(n) from whole"), [(value,)])

    def test_a_file_of_deletions_leaves_the_other_rows_unchanged(self) -> None:
        Path("deletions.csv").write_text("_key,_deleted\n1,true\n2,\n")
        Path("both.csv").write_text("id\n1\n2\n")
        for file in ["deletions.csv", parquet_of(_key=["1", "2"], _deleted=[True, None])]:
            run("import", "deletions", "both.csv", "--key={id}")
            said = run("import", "deletions", file, "--skip-invalid", code=4)
            self.assertIn("_deleted is not true", said.stderr)
            self.assertEqual(values_of("deletions"), [{"id": 2}])

    def test_error_cells_are_rejected_and_date_cells_are_never_swapped(self) -> None:
        book = openpyxl.Workbook()
        for row in [["id", "n", "day"], [1, 9.5, dt.date(2026, 1, 2)], [2, "#DIV/0!"]]:
            book.active.append(row)
        book.save("errors.xlsx")
        said = run("import", "with_errors", "errors.xlsx", "--key={id}", code=4).stderr
        self.assertIn("--null='#DIV/0!'", said)
        command = ["import", "errors", "errors.xlsx", "--key={id}", "--null=#DIV/0!"]
        for options in [[], ["--date-format=%d.%m.%Y"]]:
            run(*command, *options)
        self.assertIn("would swap", run(*command, "--date-format=%Y-%d-%m", code=2).stderr)
        rows = [(9.5, dt.date(2026, 1, 2)), (None, None)]
        self.assertEqual(query("select n, day from errors order by id"), rows)


class Archives(unittest.TestCase):
    def test_the_data_files_of_an_archive_are_imported_and_checked(self) -> None:
        for method, name in [(zipfile.ZIP_DEFLATED, "packed"), (zipfile.ZIP_STORED, "stored")]:
            with zipfile.ZipFile(f"{name}.zip", "w", method) as archive:
                archive.writestr("data/a.csv", "id,n\n1,first\n")
                archive.writestr("data/b.csv", "n;id\nsecond;2\n")
                archive.writestr("README.txt", "About the data")
                archive.writestr("__MACOSX/data/._a.csv", b"\0\5")
            self.assertIn("README.txt", run("import", name, f"{name}.zip", "--key", "{id}").stderr)
            self.assertEqual(query(f"select n from {name} order by id"), [("first",), ("second",)])
        stored = Path("stored.zip").read_bytes()
        Path("changed.zip").write_bytes(stored.replace(b"second", b"fourth"))
        self.assertIn("changed.zip/data/b.csv", rejected("changed.zip"))
        Path("cut.zip").write_bytes(stored[:-30])
        self.assertIn("damaged or truncated", rejected("cut.zip"))


if __name__ == "__main__":
    unittest.main()
