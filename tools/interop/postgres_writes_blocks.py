"""Generates transaction blocks with savepoints, and queries that read a block's own writes."""

from collections.abc import Callable
from dataclasses import replace

from psycopg.pq import TransactionStatus

from postgres_writes_statements import KEY_KINDS, Statements, names
from sql_tree import Tree

# The kind of the statements that start and end blocks and savepoints.
CONTROL = "control"


class Blocks(Statements):
    # The names of the open savepoints, which may repeat.
    savepoints: tuple[str, ...] = ()

    def choices(self) -> dict[Callable[[], Tree], int]:
        status = self.reference.status()
        if status == TransactionStatus.INERROR:
            return {self.roll_back_to: 20 if self.savepoints else 0, self.end: 5, self.select: 1}
        usual = super().choices()
        if status == TransactionStatus.IDLE:
            self.savepoints = ()
            return usual | {self.begin: 80}
        return {it: usual[it] for it in (self.insert, self.update, self.delete, self.copy)} | {
            self.select: 20,
            self.lock: 6,
            self.query: 25,
            self.second_table: 6,
            self.savepoint: 10 if self.savepoints else 50,
            self.roll_back_to: 8 if self.savepoints else 0,
            self.release: 4 if self.savepoints else 0,
            self.end: 18,
        }

    def begin(self) -> Tree:
        level = " isolation level `repeatable read;serializable`" if self.chance(0.3) else ""
        return Tree(CONTROL, self.pick(f"begin{level}"))

    def end(self) -> Tree:
        return Tree(CONTROL, self.pick("`commit;commit;commit;rollback`"))

    def savepoint(self) -> Tree:
        self.savepoints += (self.pick("`a;b;c`"),)
        return Tree(CONTROL, f"savepoint {self.savepoints[-1]}")

    def unwind(self) -> str:
        """Chooses a savepoint, and forgets the later ones."""
        name = self.dice.choice(self.savepoints)
        while self.savepoints[-1] != name:
            self.savepoints = self.savepoints[:-1]
        return name

    def roll_back_to(self) -> Tree:
        return Tree(CONTROL, f"rollback to {'missing' if self.chance(0.03) else self.unwind()}")

    def release(self) -> Tree:
        name = self.unwind()
        self.savepoints = self.savepoints[:-1]
        return Tree(CONTROL, f"release {name}")

    def lock(self) -> Tree:
        text = self.pick("{} for `update;share;no key update of t1;key share nowait`")
        return Tree("select", text, (self.select(),), "locking")

    def second_table(self) -> Tree:
        return replace(self.expand("second table's write", 1), kind="identity")

    def query(self) -> Tree:
        forms = ["select * from t1", "select count(*) from (select 1 from t1{} limit `1;3;99`) s"]
        forms += ["select count(*), `min;sum`(d) from t2 where exists (select 1 from t1{})"]
        if self.keys:
            forms += [f"select * from t1{{}} order by {names(self.keys)}`; desc` limit `1;2;5`"]
        # Equal values of these types look alike, so a tie cannot change the result.
        columns = [it for it in self.columns if it.kind in KEY_KINDS]
        if columns:
            forms += [
                "select COLUMN, count(*) from t1{} group by 1",
                "select count(*), count(`;distinct `COLUMN) from t1{}",
                "select COLUMN from t1{} order by 1`; desc` limit `1;3;2 offset 1`",
                "select COLUMN, rank() over (order by COLUMN) from t1{}",
                "select * from t1 a `;left ;full `join (select * from t1{}) b using (COLUMN)",
            ]
        form = self.choose(forms)
        text = form.replace("COLUMN", self.dice.choice(columns).name) if columns else form
        return Tree("select", text, (self.where(),), form)
