"""Generates queries that have exactly one right result."""

from dataclasses import dataclass, replace
from random import Random

import sql_forms as forms
from sql_expressions import Expressions, Scope, literal
from sql_tables import KINDS, Table
from sql_tree import NOTHING, Tree, clause, listed

JOINS = "[join|join|left join|left join|right join|full join]"
SET_OPERATIONS = "[union|union|intersect|except][| all]"
# The names and types of the columns of a result.
Heading = dict[str, str]


@dataclass
class Source:
    """A `from` clause."""

    tree: Tree
    scope: list[Tree]
    # Columns that order the rows completely, or "" if there are none.
    unique: str


def query_of(heading: Heading, form: str, text: str, *children: Tree) -> Tree:
    return Tree("query of " + " ".join(heading.values()), text, children, form)


def columns_of(alias: str, heading: Heading) -> list[Tree]:
    return [Tree(kind, f"{alias}.{name}", form=kind) for name, kind in heading.items()]


class Queries(Expressions):
    """Generates one query. Only its first table may be the first of `tables`, which can be long."""

    def __init__(self, dice: Random, is_extreme: bool, tables: list[Table]) -> None:
        super().__init__(dice, is_extreme)
        self.tables = tables
        self.aliases = 0
        self.has_table = False

    def statement(self) -> Tree:
        if self.chance(0.25):
            return self.calculation()
        if self.chance(0.06) and not self.is_extreme:
            return self.statistics()
        if self.chance(0.08):
            return self.shorthand()
        return self.query(self.heading(), self.dice.choice([0, 1, 1, 1, 2]))

    def calculation(self) -> Tree:
        """Returns one expression over one table. If it overflows, it must do so in both."""
        source, kind, where = self.table(), self.any_type(), NOTHING
        if self.is_extreme and self.chance(0.6):
            choices = forms.SCALARS[kind] + forms.AGGREGATES[kind]
            value = self.instance(kind, choices, source.scope, 0)
            where = clause("where", self.choose(f" where {source.unique} [=|=|<] [0|1|2|3]"))
        elif self.chance(0.25):
            kind, value = "boolean", self.restrictions(self.key(source.scope))
        else:
            # With few columns, parts of the expression repeat, and the optimizer simplifies it.
            scope = source.scope if self.chance(0.7) else [self.column(kind, source.scope)]
            value = self.expression(kind, scope, self.dice.randint(1, 3))
        return query_of({"": kind}, "", "select {} from {}{}", value, source.tree, where)

    def statistics(self) -> Tree:
        source = self.table()
        value, key = self.aggregate("statistic", source.scope), self.key(source.scope)
        text = self.choose(
            "select {0} from {2}{3}",
            "select {1}, {0} from {2}{3} group by 1",
            f"select id, {{0}} over (order by {{1}}, id{self.choose(*forms.ROW_FRAMES)}) from {{2}}{{3}}",
        )
        return Tree("statistics", text, (value, key, source.tree, self.where(source.scope, 0)))

    def shorthand(self) -> Tree:
        """Returns a query whose columns have no aliases, with one of SQL's shorter notations."""
        left, right, shared = self.table(), self.table(), self.dice.choice(list(KINDS))
        form = self.choose(
            "select {0}, {1} from {2}{4}",
            "select {0}, {1}, count(*) from {2}{4} group by 1, 2",
            "select distinct on ({0}) {1}, x1.id from {2}{4} order by {0}, {5}, x1.id",
            f"select SHARED, x1.id, x2.id from {{2}} {JOINS} {{3}} using (SHARED)",
            "select {0}, x2.id from {2}[,| cross join] {3} where {6}",
        )
        parts = (self.key(left.scope), self.key(left.scope), left.tree, right.tree)
        clauses = (
            self.where(left.scope, 0),
            self.sort_keys(left.scope),
            self.link(left.scope, right.scope),
        )
        return Tree("shorthand", form.replace("SHARED", shared), parts + clauses, form)

    def heading(self) -> Heading:
        """Uses the names of stored columns, so that a table can replace a subquery."""
        return {it: KINDS[it] for it in self.dice.sample(list(KINDS), self.dice.randint(1, 3))}

    def query(self, heading: Heading, depth: int) -> Tree:
        shapes = [self.selection, self.grouping, self.set_operation, self.common_table]
        made = self.dice.choices(shapes, [10, 5, 3 * bool(depth), bool(depth)])[0](heading, depth)
        if made.is_ordered() or self.chance(0.75):
            return made
        positions = self.dice.sample(range(1, len(heading) + 1), len(heading))
        keys = ", ".join(f"{position}{self.direction()}" for position in positions)
        order = clause("order", f" order by {keys}{{}}", self.limit())
        return query_of(heading, "", "{}{}", made, order)

    def limit(self) -> Tree:
        text = self.choose(" limit [0|1|1|2|3|5|5|1050][|| offset 1| offset 4]")
        return clause("limit", text) if self.chance(0.7) else NOTHING

    def named(self, heading: Heading, values: list[Tree]) -> Tree:
        pairs = zip(heading, values, strict=True)
        return listed([Tree(f"item {name}", f"{{}} as {name}", (it,)) for name, it in pairs])

    def selection(self, heading: Heading, depth: int) -> Tree:
        source, has_windows = self.source(depth), self.chance(0.25)

        def value(kind: str) -> Tree:
            if has_windows and self.chance(0.7):
                return self.window(kind, source.scope, source.unique)
            if depth and self.chance(0.08):
                if kind == "boolean":
                    return self.subquery_condition(source.scope, depth - 1)
                return self.scalar_subquery(kind, source.scope, depth - 1)
            return self.expression(kind, source.scope, self.chance(0.4))

        items = self.named(heading, [value(kind) for kind in heading.values()])
        distinct = order = NOTHING
        if self.chance(0.12):
            distinct = clause("distinct", "distinct ")
        elif source.unique and self.chance(0.15):
            text = f" order by {{}}, {source.unique}{{}}"
            order = clause("order", text, self.sort_keys(source.scope), self.limit())
        parts = (distinct, items, source.tree, self.where(source.scope, depth), order)
        return query_of(heading, "", "select {}{} from {}{}{}", *parts)

    def grouping(self, heading: Heading, depth: int) -> Tree:
        source, group, having = self.source(depth), NOTHING, NOTHING
        shown = [it for it in source.scope if it.kind in heading.values()] or source.scope
        keys = list(dict.fromkeys(self.key(shown) for _ in range(self.dice.randint(0, 2))))
        if keys:
            text = self.choose(*["{}"] * 4, "[rollup ({})|cube ({})|grouping sets (({}), ())]")
            group = clause(f"group by {text}", f" group by {text}", listed(keys))
        aggregate = self.ordered_aggregate if self.chance(0.1) else self.aggregate
        scope = keys + [aggregate(kind, source.scope) for kind in heading.values()]
        values = [
            self.window(kind, scope, "")
            if self.chance(0.04)
            else self.expression(kind, scope, self.chance(0.2))
            for kind in heading.values()
        ]
        if not keys:
            values[0] = scope[0]
        if self.chance(0.25):
            having = clause("having", " having {}", self.condition(scope))
        parts = (source.tree, self.where(source.scope, depth), group, having)
        return query_of(heading, "", "select {} from {}{}{}{}", self.named(heading, values), *parts)

    def set_operation(self, heading: Heading, depth: int) -> Tree:
        headings = [heading, {name: self.narrower(kind) for name, kind in heading.items()}]
        sides = [self.query(it, depth - 1) for it in self.dice.sample(headings, 2)]
        operation = self.choose(SET_OPERATIONS)
        return query_of(heading, operation, f"({{}}) {operation} ({{}})", *sides)

    def common_table(self, heading: Heading, depth: int) -> Tree:
        self.has_table = True
        inner, name = heading | self.heading(), self.alias()
        left, right = (self.aliased(Tree("name", name), inner) for _ in range(2))
        source = self.join(left, right)
        items = self.named(heading, [self.column(it, source.scope) for it in heading.values()])
        parts = (self.query(inner, depth - 1), items, source.tree, self.where(source.scope, 0))
        return query_of(heading, "with", f"with {name} as ({{}}) select {{}} from {{}}{{}}", *parts)

    def source(self, depth: int) -> Source:
        result = self.relation(depth)
        for _ in range(self.dice.choices([0, 1, 2], [6, 4, 1] if depth else [8, 1, 0])[0]):
            result = self.join(result, self.relation(depth))
        return result

    def relation(self, depth: int) -> Source:
        if not depth or self.chance(0.65):
            return self.table()
        heading, stored = self.heading(), Tree("table", self.tables[-1].name)
        if self.chance(0.85):
            inner = self.query(heading, depth - 1)
            return self.aliased(Tree("derived", "({})", (inner,), "derived", stored), heading)
        row = "(" + ", ".join("{}" for _ in heading) + ")"
        rows = [Tree("row", row, tuple(map(self.constant, heading.values()))) for _ in range(3)]
        text = f"(select * from (values {{}}) v({', '.join(heading)}))"
        return self.aliased(Tree("derived", text, (listed(rows),), "values", stored), heading)

    def table(self) -> Source:
        table = self.dice.choice(self.tables[self.has_table :])
        self.has_table = True
        source = self.aliased(Tree("table", table.name), KINDS | {"_key": "text"})
        return replace(source, unique=source.scope[0].text)

    def alias(self) -> str:
        self.aliases += 1
        return f"x{self.aliases}"

    def aliased(self, relation: Tree, heading: Heading) -> Source:
        alias = self.alias()
        return Source(Tree("from", f"{{}} {alias}", (relation,)), columns_of(alias, heading), "")

    def join(self, left: Source, right: Source) -> Source:
        scope, how = left.scope + right.scope, self.choose(JOINS)
        parts = (left.tree, right.tree, self.link(left.scope, right.scope))
        unique = left.unique and right.unique and f"{left.unique}, {right.unique}"
        return Source(Tree("from", f"{{}} {how} {{}} on {{}}", parts, how), scope, unique)

    def link(self, left: Scope, right: Scope) -> Tree:
        """Returns a condition between two relations."""
        one = self.key(right)
        other = self.expression(self.comparable(one.kind), left, self.chance(0.15))
        if left[-1].text.endswith("_key") and right[-1].text.endswith("_key") and self.chance(0.2):
            one, other = right[-1], left[-1]
        text = self.choose(
            "({} [=|=|=|=|=|=|=|<|>=|<>|is not distinct from|is not distinct from] {})"
        )
        result = Tree("boolean", text, (one, other), text)
        if self.chance(0.7):
            return result
        more = self.link(left, right) if self.chance(0.4) else self.condition([*left, *right])
        text = self.choose("({} [and|and|and|or] {})")
        return Tree("boolean", text, (result, more), text)

    def where(self, scope: Scope, depth: int) -> Tree:
        conditions = [self.condition(scope)] if self.chance(0.35) else []
        keys = [it for it in scope if it.text.endswith("_key")]
        if keys and self.chance(0.15):
            key = self.dice.choice(keys)
            conditions += [self.key_condition(key) for _ in range(self.dice.randint(1, 3))]
        if depth and self.chance(0.25):
            conditions.append(self.subquery_condition(scope, depth - 1))
        self.dice.shuffle(conditions)
        return clause("where", " where {}", self.combined(conditions)) if conditions else NOTHING

    def key_condition(self, key: Tree) -> Tree:
        text = self.choose(
            f"({{0}} {forms.COMPARE} {{1}})",
            f"({{1}} {forms.COMPARE} {{0}})",
            "({0} [||not ]in ({1}, {2}[|, {3}, {4}][|||, null]))",
            "({0} [||not ]between {1} and {2})",
            "starts_with({0}, {1})",
            "({0} [like|like|not like|ilike] {1})",
        )
        values = self.dice.choices(list(self.dice.choice(self.tables).rows) or ["a/1"], k=4)
        if "like" in text or "starts" in text or self.chance(0.2):
            values = [it[: self.dice.randint(0, 4)] for it in values]
        if "like" in text:
            escaped = values[0].replace("_", "\\_").replace("%", "\\%")
            values[0] = self.dice.choice([values[0], escaped]) + self.choose("[%|%|%|_|%1|]")
        used = [literal("text", it) for it in values[: text.count("{") - 1]]
        return Tree("boolean", text, (key, *used), "key " + text)

    def correlated(self, outer: Scope, depth: int) -> tuple[Source, Tree]:
        """Returns the source and the `where` clause of a subquery."""
        source = self.source(depth)
        if self.chance(0.35):
            return source, self.where(source.scope, depth)
        return source, clause("correlated", " where {}", self.link(outer, source.scope))

    def subquery_condition(self, outer: Scope, depth: int) -> Tree:
        value = self.key(outer)
        kind = self.comparable(value.kind)
        if self.chance(0.25):
            text = self.choose(f"({{}} {forms.COMPARE} {{}})")
            return Tree("boolean", text, (value, self.scalar_subquery(kind, outer, depth)), text)
        if self.chance(0.25):
            inner = self.query({"v": kind}, depth)
        else:
            source, where = self.correlated(outer, depth)
            item = (self.aggregate if self.chance(0.1) else self.column)(kind, source.scope)
            inner = query_of({"": kind}, "", "select {} from {}{}", item, source.tree, where)
        if self.chance(0.35):
            text = self.choose("([|not ]exists ({}))")
            return Tree("boolean", text, (inner,), text)
        text = self.choose(*["({} [|not ]in ({}))"] * 3, f"({{}} {forms.COMPARE} [any|all] ({{}}))")
        return Tree("boolean", text, (value, inner), text)

    def scalar_subquery(self, kind: str, outer: Scope, depth: int) -> Tree:
        source, where = self.correlated(outer, depth)
        value, rest, form = self.expression(kind, source.scope, self.chance(0.3)), "", "aggregate"
        if self.chance(0.25):
            rest, form = f" order by 1{self.direction()} limit 1", "first"
        elif source.unique and "," not in source.unique and self.chance(0.25):
            wanted = self.expression("integer", outer if self.chance(0.6) else [], 0)
            where, form = Tree("lookup", f" where {source.unique} = {{}}", (wanted,)), "lookup"
        else:
            call = self.aggregate(kind, source.scope)
            value = self.expression(kind, [call], self.chance(0.3))
            value = value if call in value.walk() else call
        text, parts = f"(select {{}} from {{}}{{}}{rest})", (value, source.tree, where)
        return Tree(kind, text, parts, f"{form} subquery", self.column(kind, outer))

    def spilling(self, operator: str) -> Tree:
        """Returns a query in which an operator must hold the long texts of the only table."""
        table = Tree("table", self.tables[0].name)
        # A single batch with several copies of the long text would exceed the memory limit.
        short = {name: kind for name, kind in KINDS.items() if name != "s"}
        left, right = (self.aliased(table, short) for _ in range(2))
        one, other = self.key(left.scope), self.key(right.scope)
        if operator == "sort":
            order = clause("order", " order by {}, x1.s, x1.id", self.sort_keys(left.scope))
            return Tree("large", "select x1.id, {} as v from {}{}", (one, left.tree, order))
        if operator == "group":
            text = "select left(x1.s, 6) as k, {} as v from {} group by x1.s, {}"
            return Tree(
                "large", text, (self.aggregate(self.any_type(), left.scope), left.tree, one)
            )
        on = self.choose("x1.s = x2.s[| and x1.id <> x2.id]", "x1.n = x2.[n|id] and x1.s <= x2.s")
        text = self.choose(
            *[f"select x1.id, {{0}} as u, {{1}} as v from {{2}} {JOINS} {{3}} on {on}"] * 2,
            f"select x1.id, {{0}} as u from {{2}} where [|not ]exists (select 1 from {{3}} where {on})",
            "select left(s, 6), v from (select s, {0} as v from {2} [intersect|except][| all] "
            "select s, {0} as v from {2} where id % 9 > 0) q",
        )
        return Tree("large", text, (one, other, left.tree, right.tree), text)
