"""Queries over time zones, JSON documents, monoid tables, and grouping sets under windows."""

import json
from random import Random

from sql_engines import Breccia, DuckDb
from sql_queries import Queries, columns_of
from sql_tree import Tree

ZONE = "'[UTC|Asia/Tokyo|Europe/Vienna|America/New_York|Asia/Kolkata|Pacific/Auckland]'"
# Clocks change on the first two days in Vienna, and on the third in New York.
DAY = "[2026-03-29|2026-10-25|2026-03-08|2026-12-31|1999-07-15]"
INSTANT = f"{DAY} [00|01|02|07|15|23]:30:00[Z|+00:00|+02:00|-05:00|+05:30]"
PATH = "['a'|'a'|'b'|'c d'|'é'|0|1]"
# DuckDB computes `_number` from the operands.
MONOIDS = {
    "count": "sum(operand)::bigint",
    "sum:i64": "sum(operand)::bigint",
    "sum:f64": "sum(operand)",
    "min:i64": "min(operand)::bigint",
    "max:f64": "max(operand)",
    "mean:i64": "sum(operand) / count(*)",
    "mean:f64": "sum(operand) / count(*)",
}


def document(dice: Random, depth: int) -> object:
    if depth == 0 or dice.random() < 0.3:
        return dice.choice([None, True, 1, -20, 2.5, "", "x", "1", 'a"b', "日本", '{"a":1}'])
    if dice.random() < 0.3:
        return [document(dice, depth - 1) for _ in range(dice.randrange(3))]
    return {name: document(dice, depth - 1) for name in dice.sample(["a", "b", "c d", "é"], 3)}


class FeatureTables:
    """The tables `documents` and `totals`, in both databases."""

    def __init__(self, dice: Random, breccia: Breccia, duckdb: DuckDb) -> None:
        self.breccia = breccia
        self.monoid = dice.choice(list(MONOIDS))
        database = duckdb.database

        values = ({"a": document(dice, 2), "b": document(dice, 2)} for _ in range(12))
        texts = (json.dumps(it, separators=(",", ":"), ensure_ascii=False) for it in values)
        documents = [(str(at), text) for at, text in enumerate(texts)]
        breccia.load({"name": "documents"}, documents)
        database.execute("create table documents(_key varchar, _value json)")
        database.executemany("insert into documents values (?, ?)", documents)

        least = 0 if self.monoid == "count" else -20
        # Quarters add up without rounding.
        unit = 0.25 if self.monoid.endswith("f64") else 1
        operands = [
            (str(dice.randrange(15)), str(dice.randint(least, 90) * unit)) for _ in range(30)
        ]
        breccia.load({"name": "totals", "kind": f"monoid:{self.monoid}"}, operands, "merge")
        database.execute("create table operands(_key varchar, operand double)")
        database.executemany("insert into operands values (?, ?)", operands)
        number = MONOIDS[self.monoid]
        database.execute(
            f"create table totals as select _key, {number} _number from operands group by 1"
        )

    def number_type(self) -> str:
        return "integer" if MONOIDS[self.monoid].endswith("bigint") else "float"

    def drop(self) -> None:
        for name in ("documents", "totals"):
            self.breccia.change("DELETE", f"/v1/tables/{name}")


class Features(Queries):
    """Generates one query over ordinary values."""

    def feature(self, tables: FeatureTables) -> Tree:
        if self.chance(0.25):
            return self.monoid(tables.number_type())
        return self.dice.choice([self.time_zones, self.json_operators, self.grouping_sets])()

    def part(self, kind: str, texts: list[str], *children: Tree) -> Tree:
        form = self.dice.choice(texts)
        return Tree(kind, self.choose(form), children, form)

    def time_zones(self) -> Tree:
        source = self.table()
        instants = [
            f"timestamptz '{INSTANT}'",
            f"cast('{INSTANT}' as timestamp with time zone)",
            "cast({} as timestamptz)",
            "(cast({} as timestamptz) [+|-] interval '[12 hours|30 days]')",
            f"coalesce(cast({{}} as timestamptz), timestamptz '{INSTANT}')",
            f"({{}} at time zone {ZONE})",
        ]
        instant = self.part("instant", instants, self.column("timestamp", source.scope))
        is_nested = self.chance(0.3)
        local = self.part(
            "local", [f"({{}} at time zone {ZONE})"], Tree("instant", "c") if is_nested else instant
        )
        uses = [
            "cast({} as [date|timestamp])",
            "extract([year|day|dow|hour|minute] from {})",
            "cast(date_trunc('[month|day|hour]', {}) as timestamp)",
        ]
        if "at time zone" not in instant.form:
            uses += [
                "{}",
                f"({{}} [<|>=] [date|timestamp] '{DAY}')",
                "({} + interval '1 [day|hour]')",
            ]
        rows = "(select {2} c from {1}) q" if is_nested else "{1}"
        texts = [f"select {{0}} from {rows}", f"select {{0}}, count(*) from {rows} group by 1"]
        return self.part("time zones", texts, self.part("value", uses, local), source.tree, instant)

    def json_operators(self) -> Tree:
        value = Tree("json", "_value")
        for _ in range(self.dice.randrange(3)):
            value = self.part("json", [f"{{}} -> {PATH}"], value)
        ends = [f"({{}} ->> {PATH})", f"cast(({{}} -> {PATH}) as varchar)"]
        text = self.part("text", ends, value)
        texts = [
            "select _key, {0} from documents",
            "select _key, {1} from documents",
            "select {0}, count(*) from documents group by 1",
            "select _key from documents where {0} [is null|is not null|= '1'|<> 'x']",
        ]
        return self.part("JSON operators", texts, text, self.expression("text", [text], 1))

    def grouping_sets(self) -> Tree:
        source = self.table()
        function = "[count(*)|count(*)|sum(s)|sum(s)|min(s)|rank()|dense_rank()|cume_dist()]"
        window = f"{function} over ([||partition by s ]order by [k|k|k desc|s|k, s])"
        sets = "[rollup(k, s)|cube(k, s)|grouping sets ((k), (k, s))|grouping sets ((k), (s))]"
        inputs = [
            # Only here is `k` unique until the grouping sets repeat it.
            *["select {0} k, count({1}) s from {2} group by 1"] * 4,
            "select distinct {0} k, {1} s from {2}",
            "select {0} k, {1} s from {2}",
        ]
        texts = [f"select k, s, {window} from ({it}) g group by {sets}" for it in inputs]
        key = self.column(self.any_type(), source.scope)
        return self.part(
            "grouping sets", texts, key, self.column("integer", source.scope), source.tree
        )

    def monoid(self, kind: str) -> Tree:
        scope = columns_of("m", {"_key": "text", "_number": kind})
        texts = [
            "select _key, {0} from totals m{1}",
            "select _key, _number from totals m{1} order by _number [asc|desc], _key limit 3",
            "select [min|max|count](_number) from totals m{1}",
            "select _key, rank() over (order by _number desc) from totals m{1}",
            "select _key from totals where _number > (select min(_number) from totals m{1})",
            "select id, _number from t join totals m on m._key = cast(id as varchar){1}",
        ]
        return self.part(
            "monoid tables", texts, self.expression(kind, scope, 1), self.where(scope, 0)
        )
