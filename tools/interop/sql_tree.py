"""Generated queries as trees, which can be printed and made smaller."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace


@dataclass(frozen=True, eq=False)
class Tree:
    """A part of a query. A part that occurs twice, such as a group key, is one object."""

    # Parts of one kind can replace each other. The kind of an expression is its type.
    kind: str
    # SQL with {} or {N} for each child or, for a list, the separator.
    text: str
    children: tuple["Tree", ...] = ()
    # The construct that this part is an instance of. Differences are grouped by these.
    form: str = ""
    # A smaller part that can take this one's place.
    fallback: "Tree | None" = None
    # The value of a literal, as text.
    value: str | None = None

    def sql(self, spell: Callable[["Tree"], str] = lambda tree: tree.text) -> str:
        parts = [child.sql(spell) for child in self.children]
        if self.kind == "list":
            return self.text.join(parts)
        return spell(self).format(*parts) if parts else spell(self)

    def walk(self) -> Iterator["Tree"]:
        """Yields this part, and the parts below it that its text uses."""
        yield self
        for at, child in enumerate(self.children):
            if self.kind == "list" or "{}" in self.text or f"{{{at}}}" in self.text:
                yield from child.walk()

    def forms(self) -> frozenset[str]:
        return frozenset(part.form for part in self.walk() if part.form)

    def is_ordered(self) -> bool:
        return any(child.kind == "order" for child in self.children)

    def substitute(self, old: "Tree", new: "Tree") -> "Tree":
        """Replaces every occurrence of a part, and keeps shared parts shared."""
        done = {old: new}

        def visit(part: Tree) -> Tree:
            if part not in done:
                children = tuple(map(visit, part.children))
                done[part] = part if children == part.children else replace(part, children=children)
            return done[part]

        return visit(self)

    def smaller(self) -> Iterator["Tree"]:
        """Yields the parts that could replace this one. Some of them make the query invalid."""
        if self.fallback:
            yield self.fallback
        if self.kind != "list":
            yield from (it for it in self.walk() if it.kind == self.kind and it is not self)
        elif len(self.children) > 1:
            for at in range(len(self.children)):
                yield replace(self, children=self.children[:at] + self.children[at + 1 :])


NOTHING = Tree("nothing", "")


def listed(parts: list[Tree], separator: str = ", ") -> Tree:
    return Tree("list", separator, tuple(parts))


def clause(form: str, text: str, *children: Tree) -> Tree:
    """Returns a part that a query can do without."""
    return Tree(form, text, children, form, NOTHING)


def shrink(query: Tree, still_fails: Callable[[Tree], bool]) -> Tree:
    """Makes a query smaller until no single step preserves its failure."""
    tried = {query.sql()}

    def fails(candidate: Tree) -> bool:
        is_new = (sql := candidate.sql()) not in tried
        tried.add(sql)
        return is_new and still_fails(candidate)

    before = None
    while before is not query:
        before, at = query, 0
        query = next((it for it in query.walk() if it.kind[:5] == "query" and fails(it)), query)
        while at < len(parts := list(query.walk())):
            candidates = (query.substitute(parts[at], new) for new in parts[at].smaller())
            if found := next(filter(fails, candidates), None):
                query = found
            else:
                at += 1
    return query
