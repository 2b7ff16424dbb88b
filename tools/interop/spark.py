"""Exchanges Parquet files with PySpark in both directions.

tools/interop.sh spark.py
"""

import os
import tempfile

from pyspark.sql import SparkSession

from node import query, run, types_of

ROWS = """
    select id, date'2026-01-01' + int(id % 3) as day, cast(id / 7 as decimal(12, 2)) as price,
        timestamp'9999-12-31 23:59:59' as until, if(id % 5 = 0, null, concat('shop ', id)) as shop,
        array(id, 1) as items, map(id, 'x') as labels
    from range(100000)
"""
SUMMARY = """
    select day, count(*), sum(price), count(shop), cast(max(until) as date)
    from {} group by day order by day
"""


def main(folder: str) -> None:
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    builder = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false")
    builder = builder.config("spark.sql.warehouse.dir", f"{folder}/warehouse")
    spark = builder.config("spark.sql.session.timeZone", "UTC").getOrCreate()
    spark.sql(ROWS).write.partitionBy("day").parquet(f"{folder}/in")
    expected = [tuple(row) for row in spark.sql(SUMMARY.format(f"({ROWS})")).collect()]

    run("import", "sales", f"{folder}/in", "--key", "{id}")
    types = ["integer", "decimal(12,2)", "timestamp", "text", "json", "json", "date"]
    assert list(types_of("sales").values()) == types, types_of("sales")
    assert query(SUMMARY.format("sales")) == expected

    run("export", "sales", "--format", "parquet", "--to", f"{folder}/out")
    spark.read.parquet(f"{folder}/out").createTempView("exported")
    assert [tuple(row) for row in spark.sql(SUMMARY.format("exported")).collect()] == expected
    print(f"Spark {spark.version} and Breccia read each other's files with equal results")

    run("import", "sales", f"{folder}/in", "--key", "{id}", "--replace")
    next_day = spark.sql(ROWS).where("id % 4 = 0").repartition(3)
    next_day.write.parquet(f"{folder}/next")
    next_day.createTempView("next_day")
    run("import", "sales", f"{folder}/next", "--key", "{id}", "--replace")
    replaced = [tuple(row) for row in spark.sql(SUMMARY.format("next_day")).collect()]
    assert query(SUMMARY.format("sales")) == replaced != expected
    run("table", "rollback", "sales")
    assert query(SUMMARY.format("sales")) == expected
    print("Spark's output replaces a table, and a rollback brings back the previous output")
    spark.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(temporary)
