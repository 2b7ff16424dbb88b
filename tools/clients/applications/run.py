"""Runs applications on Breccia and on PostgreSQL 18, and compares what they print.

tools/clients/applications.sh installs the programs and describes the options.
"""

import contextlib
import difflib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import psycopg
from psycopg.conninfo import conninfo_to_dict

from failures import Failure, require
from postgres_cluster import USER, Cluster, secured_cluster
from postgres_server import ENVIRONMENT, reference

HERE = Path(__file__).resolve().parent
STEP_SECONDS_MAX = 900
# A dump names the versions. Breccia keeps neither storage hints nor the names of `not null`.
NOT_COMPARED = re.compile(r"-- Dumped .*\n|\nWITH \(fillfactor=.*\)| CONSTRAINT \w+(?= NOT NULL)")


@dataclass(frozen=True)
class Database:
    """The connection parameters of libpq, and the folder in which programs run."""

    parameters: dict[str, str]
    folder: Path

    def run(self, *command: str) -> str:
        """Returns a program's output. The program finds the database in libpq's variables."""
        variables = {
            "PGDATABASE" if name == "dbname" else f"PG{name.upper()}": value
            for name, value in self.parameters.items()
        }
        ended = subprocess.run(
            command,
            cwd=self.folder,
            env=ENVIRONMENT | variables,
            capture_output=True,
            text=True,
            check=False,
            timeout=STEP_SECONDS_MAX,
        )
        output = (ended.stdout + ended.stderr)[-6000:]
        require(ended.returncode == 0, f"{' '.join(command)} failed:\n{output}")
        return ended.stdout

    def psql(self, *arguments: str) -> str:
        return self.run("psql", "--no-psqlrc", "--quiet", "--set=ON_ERROR_STOP=1", *arguments)

    def new(self, name: str) -> "Database":
        self.run("dropdb", "--if-exists", name)
        self.run("createdb", name)
        return replace(self, parameters=self.parameters | {"dbname": name})

    def dump(self, *options: str) -> str:
        """Sorts each table's rows, which have no defined order."""
        text = self.run("pg_dump", "--restrict-key=fixed", *options)
        return re.sub(
            r"(?ms)(?<=FROM stdin;\n).*?(?=^\\\.$)",
            lambda rows: "".join(sorted(rows[0].splitlines(keepends=True))),
            NOT_COMPARED.sub("", text),
        )


def django(database: Database) -> Iterator[str]:
    def manage(*arguments: str) -> str:
        return database.run("django-admin", *arguments, "--settings=settings", "--pythonpath=.")

    yield manage("migrate")
    yield manage("makemigrations", "--check")
    yield manage("loaddata", "shop.json")
    yield (rows := manage("dumpdata", "shop", "--indent=1"))
    yield manage("inspectdb", "--include-views")
    yield manage("test", "--noinput")
    (database.folder / "dumped.json").write_text(rows)
    yield manage("flush", "--noinput")
    yield manage("loaddata", "dumped.json")
    yield database.dump("--schema-only")
    yield manage("migrate", "shop", "zero")


def rails(database: Database) -> Iterator[str]:
    for task in ("migrate", "use", "dump", "load", "dump", "use", "rollback"):
        yield database.run("ruby", "application.rb", task)


def dbt(database: Database) -> Iterator[str]:
    yield database.psql("--file=source.sql")
    for _ in range(2):
        database.run("dbt", "build")
        yield database.psql("--file=report_and_change.sql")
    database.run("dbt", "docs", "generate")
    # The names of dbt's indexes depend on the time, and Breccia does not reformat a view's query.
    varying = r'"?[0-9a-f]{32}"?|(?<= AS\n)[^;]*'
    yield re.sub(varying, "", database.dump("--schema-only"))


def round_trip(database: Database, postgres: Database, script: Path) -> Iterator[str]:
    """Yields a dump after each way of moving the script's objects into `database` and out."""
    name = database.parameters["dbname"]
    source = postgres.new(f"{name}_source")
    source.psql(f"--file={script}")
    source.run("pg_dump", "--file=in.sql")
    source.run("pg_dump", "--format=custom", "--file=in.dump")
    database.psql("--file=in.sql")
    yield database.dump()
    database.run("pg_restore", "--clean", f"--dbname={name}", "in.dump")
    yield database.dump()
    copy = database.new(f"{name}_copy")
    copy.run("pg_restore", "--jobs=3", f"--dbname={name}_copy", "in.dump")
    copy.run("pg_dump", "--jobs=3", "--format=directory", "--file=out")
    target = postgres.new(f"{name}_source")
    target.run("pg_restore", "--jobs=3", f"--dbname={name}_source", "out")
    yield target.dump()
    database.run("pg_dump", "--clean", "--file=out.sql")
    target.psql("--file=out.sql")
    yield target.dump()


def dump(database: Database, postgres: Database) -> Iterator[str]:
    for server in (database, postgres):
        if not server.psql("-Atc", "select 1 from pg_roles where rolname = 'application_reader'"):
            server.psql("-c", "create role application_reader")
    yield from round_trip(database, postgres, HERE / "features.sql")
    # The restored objects must also work.
    yield database.psql("--set=ON_ERROR_STOP=0", f"--file={HERE / 'features_in_use.sql'}")


APPLICATIONS: dict[str, Callable[[Database], Iterator[str]]] = {
    "django": django,
    "rails": rails,
    "dbt": dbt,
}


def transcript(name: str, url: str, postgres_url: str) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as folder:
        server, postgres = (
            Database({key: str(value) for key, value in conninfo_to_dict(it).items()}, Path(folder))
            for it in (url, postgres_url)
        )
        database = server.new(f"application_{name if name.isalpha() else 'file'}")
        if name in APPLICATIONS:
            shutil.copytree(HERE / name, folder, dirs_exist_ok=True)
            steps = APPLICATIONS[name](database)
        elif name == "dump":
            steps = dump(database, postgres)
        else:
            steps = round_trip(database, postgres, Path(os.environ["CALLER_DIR"], name))
        for output in steps:
            yield from output.splitlines()


def compare(name: str, breccia: str, postgres: str) -> bool:
    """Prints the differences for one program, and returns whether there are none."""
    expected = list(transcript(name, postgres, postgres))
    actual: list[str] = []
    try:
        actual.extend(transcript(name, breccia, postgres))
    except (Failure, subprocess.TimeoutExpired) as error:
        del expected[len(actual) + 1 :]
        actual += str(error).splitlines()
    verdict = f"{len(expected)} lines are equal" if actual == expected else "the results differ"
    differences = difflib.unified_diff(expected, actual, "PostgreSQL", "Breccia", n=1, lineterm="")
    print(f"{name}: {verdict}", *differences, sep="\n", flush=True)
    return actual == expected


@contextlib.contextmanager
def nodes() -> Iterator[list[str]]:
    """Yields a superuser's URL for each node."""
    if url := os.environ.get("URL"):
        yield [url]
    elif os.environ.get("NODES") == "1":
        with tempfile.TemporaryDirectory() as folder:
            single = Cluster(Path(folder))
            try:
                single.start_node()
                yield [f"postgresql://breccia@{single.addresses[0]['postgres']}/breccia"]
            finally:
                for process in single.processes:
                    process.kill()
                    process.wait()
    else:
        with secured_cluster() as cluster:
            cluster.run("grant", USER, "admin")
            yield [cluster.url(node) for node in range(len(cluster.addresses))]


def with_user_of(breccia: str, postgres: str) -> str:
    """Returns a URL of PostgreSQL with Breccia's user, because dumps name the owners."""
    user = conninfo_to_dict(breccia)["user"]
    with (
        psycopg.connect(postgres, autocommit=True) as connection,
        contextlib.suppress(psycopg.errors.DuplicateObject),
    ):
        connection.execute(f'create user "{user}" superuser')
    return psycopg.conninfo.make_conninfo(postgres, user=user)


def main() -> None:
    known = [*APPLICATIONS, "dump"]
    names = sys.argv[1:] or known
    if not all(name in known or name.endswith(".sql") for name in names):
        sys.exit(f"name a file that ends in .sql, or one of: {' '.join(known)}")
    for variable in os.environ.keys() - ENVIRONMENT.keys():
        del os.environ[variable]
    with contextlib.ExitStack() as stack:
        urls = stack.enter_context(nodes())
        superuser = os.environ.get("REFERENCE") or stack.enter_context(reference())
        postgres = with_user_of(urls[0], superuser)
        results = [compare(name, urls[at % len(urls)], postgres) for at, name in enumerate(names)]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
