"""Generates the statements that the row executor runs, and some that just exceed its budget."""

from collections.abc import Callable

from postgres_selective_lookups import Lookups, Source, family_of, predicate, where
from postgres_selective_tables import BYTES_MAX, CROWDED, PAD_BYTES, ROUNDS_MAX, ROWS_MAX
from sql_tree import NOTHING, Tree, listed

WRITES = ("insert", "update", "delete")
# The numbers of inserted rows start beyond those of every table.
FIRST_INSERTED = 10_000


def text_of(sql: str) -> Tree:
    return Tree("text", sql)


class Statements(Lookups):
    """The kind of a statement's tree is the name under which the report counts it."""

    inserted = FIRST_INSERTED

    def statement(self, prefers_writes: bool) -> Tree:
        self.draws.clear()
        self.aliases = 0
        writes = 8 if prefers_writes else 1
        weights: dict[Callable[[], Tree], int] = {
            self.rows: 36,
            self.groups: 12,
            self.ties: 6,
            self.page: 8,
            self.extremes: 6,
            self.nested: 10,
            self.walk: 4,
            self.around_budget: 3,
            self.insert: writes,
            self.update: 4 * writes,
            self.delete: 2 * writes,
        }
        return self.dice.choices(list(weights), list(weights.values()))[0]()

    def rows(self) -> Tree:
        first = self.source()
        tests, rest = self.lookup(first, [])
        return self.select(first, text_of(first.sql()), tests, self.sort_keys(first, rest))

    def select(self, first: Source, start: Tree, tests: list[Tree], keys: list[str]) -> Tree:
        """Returns a query that starts at these rows, and may look up others."""
        sources, joins = self.joins(first)
        tests = tests + self.further_tests(sources)
        items = self.items(sources)
        if self.chance(0.25):
            items.append(self.scalar(sources))
        order = NOTHING
        if self.chance(0.45):
            keys = list(dict.fromkeys(keys + [f"{it.alias}.id" for it in sources]))
            order = self.order(keys) if self.chance(0.8) else self.order(keys, ())
        kind = "join" if len(sources) > 1 else "lookup"
        parts = (listed(items), start, joins, where(tests), order)
        return Tree(kind, "select {} from {}{}{}{}", parts)

    def items(self, sources: list[Source]) -> list[Tree]:
        return [
            it.column(name) for it in sources for name in self.dice.sample(it.table.columns(), 2)
        ]

    def joins(self, first: Source) -> tuple[list[Source], Tree]:
        sources = [first]
        joins = []
        for _ in range(self.dice.choice([0, 0, 0, 1, 1, 1, 2, 3])):
            source = self.source()
            if self.chance(0.25):
                form = self.choose("[|left ]join lateral")
                text = f" {form} ({{}}) {source.alias} on true"
                joined = self.first_rows(self.source(source.table), sources)
            else:
                form = self.choose("[|left ]join")
                text = f" {form} {source.sql()} on {{}}"
                joined = listed(self.lookup(source, sources)[0], " and ")
            joins.append(Tree("joined", text, (joined,), form, NOTHING))
            sources.append(source)
        return sources, listed(joins, "")

    def first_rows(self, source: Source, outer: list[Source]) -> Tree:
        """Returns a subquery with all columns of a table."""
        tests, rest = self.lookup(source, outer)
        keys = list(dict.fromkeys([*self.sort_keys(source, rest), f"{source.alias}.id"]))
        order = self.order(keys) if self.chance(0.7) else NOTHING
        columns = ", ".join(f"{source.alias}.{it}" for it in source.table.columns())
        return Tree(
            "subquery", f"select {columns} from {source.sql()}{{}}{{}}", (where(tests), order)
        )

    def further_tests(self, sources: list[Source]) -> list[Tree]:
        tests = [self.subquery_test(sources)] if self.chance(0.3) else []
        if len(sources) > 1 and self.chance(0.2):
            tests.append(self.filter(sources[-1], sources[:-1]))
        return tests

    def subquery_test(self, outer: list[Source]) -> Tree:
        source = self.source()
        is_exists = self.chance(0.5)
        tests, _ = self.lookup(source, outer if is_exists or self.chance(0.3) else [])
        if self.chance(0.1):
            tests.append(self.subquery_test([source]))
        name = self.dice.choice(["r", "r", "id", "a", "n", "s", "d"])
        if not is_exists and (operand := self.partner(name, outer)):
            form = self.choose("[in|in|not in|not in|= any|> all]")
            text = f"{{}} {form} (select {source.alias}.{name} from {source.sql()}{{}})"
            test = Tree("boolean", text, (operand, where(tests)), form)
        else:
            form = self.choose("[|not ]exists")
            test = Tree(
                "boolean", f"{form} (select 1 from {source.sql()}{{}})", (where(tests),), form
            )
        if self.chance(0.1):
            return predicate("({} or {})", test, self.filter(outer[0], []))
        return test

    def scalar(self, outer: list[Source], name: str = "") -> Tree:
        """Returns a subquery with at most one value, which is comparable with the named column."""
        source = self.source()
        tests, rest = self.lookup(source, outer if outer and self.chance(0.85) else [])
        names = [
            it for it in source.table.columns() if not name or family_of(it) == family_of(name)
        ]
        if not names:
            return text_of("null")
        if not name and self.chance(0.4):
            text = f"(select {{}} from {source.sql()}{{}})"
            return Tree("scalar", text, (self.aggregate(source), where(tests)), "scalar aggregate")
        keys = list(dict.fromkeys([*self.sort_keys(source, rest), f"{source.alias}.id"]))
        order = self.order(keys, (1,))
        text = f"(select {source.alias}.{self.dice.choice(names)} from {source.sql()}{{}}{{}})"
        return Tree("scalar", text, (where(tests), Tree("first", "{}", (order,))), "scalar")

    def aggregate(self, source: Source) -> Tree:
        alias = source.alias
        name = self.dice.choice([it for it in source.table.columns() if it not in ("u", "flag")])
        text = self.choose(
            "count(*)",
            f"count([|distinct ]{alias}.{name})",
            f"[min|max]({alias}.{name})",
            f"sum({alias}.[b|r|n])",
            f"bool_or({alias}.flag)",
            f"count(*) filter (where {alias}.flag)",
            f"array_agg({alias}.[r|s] order by {alias}.id)",
        )
        return Tree("aggregate", text, form=text.partition("(")[0])

    def groups(self) -> Tree:
        first = self.source()
        tests, _ = self.lookup(first, [])
        sources, joins = self.joins(first)
        items = [self.aggregate(self.dice.choice(sources)) for _ in range(2)]
        grouping = ""
        order = NOTHING
        if self.chance(0.6):
            key = self.items([self.dice.choice(sources)])[0].text
            grouping = f" group by {key}" + self.choose("[||| having count(*) > 1]")
            items.append(text_of(key))
            order = self.order([key]) if self.chance(0.4) else NOTHING
        parts = (listed(items), joins, where(tests + self.further_tests(sources)), order)
        return Tree("aggregate", f"select {{}} from {first.sql()}{{}}{{}}{grouping}{{}}", parts)

    def ties(self) -> Tree:
        """Returns only the sort keys, so that it does not matter which tied rows a limit keeps."""
        source = self.source()
        tests, rest = self.lookup(source, [])
        if self.chance(0.3):
            tests, rest = [], self.dice.choice(source.table.paths())
        keys = self.sort_keys(source, rest)
        order = self.order(keys)
        if self.chance(0.2):
            text = (
                f" order by {', '.join(keys)} fetch first {self.choose('[1|2|5]')} rows with ties"
            )
            order = Tree("order", text, form="with ties")
        text = f"select {self.choose('[||distinct ]')}{', '.join(keys)} from {source.sql()}{{}}{{}}"
        return Tree("limit with ties", text, (where(tests), order))

    def page(self) -> Tree:
        source = self.source()
        path = self.dice.choice(source.table.paths())
        fixed = self.dice.randrange(len(path))
        tests = [self.equality(source, name) for name in path[:fixed]]
        names = list(dict.fromkeys([*path[fixed:], *(source.table.key or ["id"])]))
        operator, direction = self.dice.choice([(">", ""), ("<", " desc")])
        columns = [source.column(name) for name in names]
        values = [self.value(source, name) for name in names]
        if len(names) > 1 and self.chance(0.5):
            tests.append(predicate(f"({{}}) {operator} ({{}})", listed(columns), listed(values)))
        elif self.chance(0.85):
            after = predicate(f"{{}} {operator}{self.choose('[|=]')} {{}}", columns[-1], values[-1])
            for column, value in zip(columns[-2::-1], values[-2::-1], strict=True):
                text = f"({{0}} {operator} {{1}} or ({{0}} = {{1}} and {{2}}))"
                after = predicate(text, column, value, after)
            tests.append(after)
        if self.chance(0.3):
            tests.append(
                self.filter(source, []) if self.chance(0.6) else self.subquery_test([source])
            )
        keys = ", ".join(it.text + direction for it in columns)
        order = Tree("order", f" order by {keys} limit {{}}", (self.count(1, 3, 20, 100),))
        parts = (listed(self.items([source])), where(tests), order)
        return Tree("keyset page", f"select {{}} from {source.sql()}{{}}{{}}", parts)

    def extremes(self) -> Tree:
        source = self.source()
        path = self.dice.choice(source.table.paths())
        fixed = self.dice.randrange(len(path))
        tests = [self.equality(source, name) for name in path[:fixed]]
        if self.chance(0.3):
            tests.append(self.bounds(source, path[fixed], is_closed=False))
        if self.chance(0.2):
            tests.append(self.filter(source, []))
        items = self.choose("[min|max]({0})", "min({0}), max({0})", "max({0}), count(*)")
        parts = (source.column(path[fixed]), where(tests))
        return Tree("min and max", f"select {items} from {source.sql()}{{1}}", parts)

    def nested(self) -> Tree:
        """Returns a query whose first rows come from a subquery."""
        source = self.source()
        keys = self.sort_keys(source, ())
        name = self.dice.choice(source.table.paths())[0]
        column = source.column(name)
        start = text_of(source.sql())
        match self.choose("[from|from|with|with|in|in|scalar|values]"):
            case "from":
                inner = self.first_rows(self.source(source.table), [])
                start = Tree("from", f"({{}}) {source.alias}", (inner,), "subquery in from")
                query = self.select(
                    source, start, [self.filter(source, [])][: self.chance(0.4)], keys
                )
            case "with":
                inner = self.first_rows(self.source(source.table), [])
                again = [predicate(f"{source.alias}.r in (select id from w)")][: self.chance(0.3)]
                outer = self.select(source, text_of(f"w {source.alias}"), again, keys)
                text = self.choose("with w as [||materialized ]({}) {}")
                query = Tree("with", text, (inner, outer), "with")
            case "in":
                other = self.source()
                item = self.partner(name, [other]) or text_of("null")
                text = f"{{}} in (select {{}} from ({{}}) {other.alias})"
                inner = self.first_rows(self.source(other.table), [])
                query = self.select(
                    source, start, [Tree("boolean", text, (column, item, inner), "in")], keys
                )
            case "scalar":
                test = predicate("{} = {}", column, self.scalar([], name))
                query = self.select(source, start, [test], keys)
            case _:
                cast = f"(cast({{}} as {source.table.types[name]}))"
                values = [Tree("row", cast, (self.value(source, name, it < 2),)) for it in range(4)]
                text = (
                    f"(values {{}}) v(x) {self.choose('[|left ]join')} {source.sql()} on {{}} = v.x"
                )
                start = Tree("from", text, (listed(values), column), "values")
                query = self.select(source, start, [], keys)
        return Tree("subquery first", "{}", (query,))

    def walk(self) -> Tree:
        source = self.source()
        table = source.table.name
        tests, _ = self.lookup(source, [])
        step = self.choose("[t.id = w.up|t.id = w.up|t.up = w.id|t.id = w.r]")
        depth = self.count(1, 3, 8, *range(ROUNDS_MAX - 3, ROUNDS_MAX + 2))
        text = (
            f"with recursive w (id, up, r, depth) as (select id, up, r, 0 from {source.sql()}{{}}"
            f" union{self.choose('[| all]')} select t.id, t.up, t.r, w.depth + 1"
            f" from w join {table} t on {step} where w.depth < {{}})"
            f" select {self.choose('id, depth', 'count(*), max(depth)')} from w"
        )
        return Tree("recursive walk", text, (where(tests), depth))

    def around_budget(self) -> Tree:
        table = self.tables[0]
        name = table.name
        in_range = "t.id >= {0} and t.id < {0} + {1}"
        rows, text = self.dice.choice(
            [
                (ROWS_MAX, f"select t.id, t.s from {name} t where {in_range}"),
                (ROWS_MAX, f"select count(*), sum(t.r) from {name} t where {in_range}"),
                (ROWS_MAX, f"select t.id from {name} t where t.id >= {{0}} order by 1 limit {{1}}"),
                (ROWS_MAX, f"select t.b, t.n from {name} t where t.a = {CROWDED} and t.b < {{1}}"),
                (
                    ROWS_MAX // 2,
                    f"select t.id, p.s from {name} t left join {name} p on p.id = t.up where {in_range}",
                ),
                (
                    BYTES_MAX // PAD_BYTES - 150,
                    f"select t.id, t.pad from {name} t where {in_range}",
                ),
            ]
        )
        spread = [-300, -150, 0, 100, 150, 200] if "pad" in text else [-200, -2, -1, 0, 1, 2, 200]
        first = self.count(table.base, table.base + 7)
        return Tree("around the budget", text, (first, self.count(*(rows + it for it in spread))))

    def typed_source(self) -> Source | None:
        source = self.source()
        return source if source.table.is_typed else None

    def insert(self) -> Tree:
        if not (source := self.typed_source()):
            return self.delete()
        table = source.table
        self.inserted += 1
        row = table.new_row(self.dice, self.inserted, 0)
        # Statements that find the anchor then find this row too.
        row |= {it: source.anchor[it] for it in ("a", "r", "up", "s", "n", "c", "d", "ts", "flag")}
        row["b"] = str(self.inserted)
        values = listed([self.literal(table.types[name], it) for name, it in row.items()])
        self.focus[table.name].append(row)
        return Tree(
            "insert", f"insert into {table.name} values ({{}})", (Tree("row", "{}", (values,)),)
        )

    def update(self) -> Tree:
        if not (source := self.typed_source()):
            return self.delete()
        name = self.dice.choice([it for it in source.table.columns() if it not in ("id", "u", "k")])
        value = self.literal(source.table.types[name], self.source(source.table).anchor[name])
        if name in ("r", "n", "f") and self.chance(0.4):
            value = Tree("number", "{} + 1", (source.column(name),), "increment")
        elif name == "r" and self.chance(0.5):
            value = self.scalar([source], "id")
        text = f"update {source.sql()} set {name} = {{}}{{}}{self.returning(source)}"
        return Tree("update", text, (value, self.search(source)))

    def delete(self) -> Tree:
        source = self.source()
        if self.chance(0.2):
            other = self.source()
            tests = self.lookup(other, [])[0] + self.lookup(source, [other])[0]
            text = f"delete from {source.sql()} using {other.sql()}{{}}{self.returning(source)}"
            return Tree("delete", text, (where(tests),))
        text = f"delete from {source.sql()}{{}}{self.returning(source)}"
        return Tree("delete", text, (self.search(source),))

    def search(self, source: Source) -> Tree:
        if self.chance(0.25):
            other = self.source(source.table)
            text = f"{source.alias}.id in (select id from ({{}}) chosen)"
            return where([Tree("boolean", text, (self.first_rows(other, []),), "in")])
        return where(self.lookup(source, [])[0] + self.further_tests([source]))

    def returning(self, source: Source) -> str:
        columns = ", ".join(it.text for it in [source.column("id"), *self.items([source])])
        return f" returning {columns}" if self.chance(0.7) else ""
