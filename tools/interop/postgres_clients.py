"""Compares what real clients get from three secured nodes and from PostgreSQL 18.

tools/clients/postgres-clients.sh installs the clients. The arguments select some of them.
"""

import difflib
import os
import sys
import traceback
from urllib.parse import urlsplit

import psycopg
from psycopg.types.json import Jsonb

from postgres_cluster import COLUMNS, NODES, ROWS, USER, secured_cluster
from postgres_server import reference
from postgres_transcripts import CLIENTS, Transcript
from postgres_transcripts_orms import APPLICATIONS, WRITTEN_TABLES
from postgres_transcripts_writes import WRITERS

PROGRAMS = CLIENTS | APPLICATIONS
POSTGRES_TYPES = {"integer": "bigint", "json": "jsonb"}


def main() -> None:
    names = sys.argv[1:] or list(PROGRAMS)
    if not set(names) <= set(PROGRAMS):
        sys.exit(f"the clients are: {' '.join(PROGRAMS)}")
    # The caller's settings could direct the clients to another server.
    for variable in [it for it in os.environ if it.startswith("PG")]:
        del os.environ[variable]
    with reference() as superuser, secured_cluster() as cluster:
        postgres = load(superuser)
        # The clients drop and create tables, and a drop ends the grants that name its table.
        cluster.run("grant", USER, "read,write,manage")
        results = [
            compare(name, postgres, cluster.url(turn % len(NODES)))
            for turn, name in enumerate(names)
        ]
    sys.exit(0 if all(results) else 1)


def load(superuser: str) -> str:
    """Gives PostgreSQL the cluster's tables, owner and user, and returns that user's URL."""
    with psycopg.connect(superuser, autocommit=True) as connection:
        connection.execute(f"create user breccia; create user {USER}")
        connection.execute("create database breccia owner breccia")
    with psycopg.connect(superuser, dbname="breccia", user="breccia") as connection:
        for table, columns in COLUMNS.items():
            declared = ", ".join(f'"{c}" {POSTGRES_TYPES.get(t, t)}' for c, t in columns.items())
            connection.execute(f'create table "{table}" (_key text primary key, {declared})')
            for key, row in ROWS[table].items():
                values = [key, *(Jsonb(it) if isinstance(it, dict) else it for it in row)]
                connection.execute(f'insert into "{table}" values (%s{", %s" * len(row)})', values)
            connection.execute(f'grant select on "{table}" to {USER}')
        # Every cluster has this table, and the user may read all tables.
        connection.execute(f"create table redis (_key text); grant select on redis to {USER}")
        connection.execute("create index on orders (customer, amount)")
        connection.execute(f"grant create on schema public to {USER}")
    address = urlsplit(superuser)
    return f"postgresql://{address.hostname}:{address.port}/breccia?user={USER}"


def transcript(name: str, url: str) -> Transcript:
    try:
        yield from PROGRAMS[name](url)
        if name in WRITERS:
            yield from WRITERS[name](url)
    finally:
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute(f"drop table if exists {', '.join(WRITTEN_TABLES)}")


def compare(name: str, postgres: str, breccia: str) -> bool:
    """Prints the differences for one client, and returns whether there are none."""
    expected = [line for item in transcript(name, postgres) for line in str(item).splitlines()]
    assert expected, f"{name} got nothing from PostgreSQL"
    actual = []
    try:
        for item in transcript(name, breccia):
            actual += str(item).splitlines()
    except Exception as error:  # noqa: BLE001 - Each client has its own errors.
        del expected[len(actual) + 1 :]
        actual += traceback.format_exception_only(error)
    verdict = f"{len(expected)} lines are equal" if actual == expected else "the results differ"
    differences = difflib.unified_diff(expected, actual, "PostgreSQL", "Breccia", n=1, lineterm="")
    print(f"{name}: {verdict}", *differences, sep="\n", flush=True)
    return actual == expected


if __name__ == "__main__":
    main()
