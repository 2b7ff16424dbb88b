"""Keeps a SQLite table equal to a plain table. Usage: sqlite_copy.py CHANGES_URL... DATABASE"""

import base64
import http.client
import json
import sqlite3
import sys
import time
import urllib.error
import urllib.request

COLUMNS = "key primary key, slot, value, expires_at_micros"
if len(sys.argv) < 3:
    sys.exit(__doc__)
urls = sys.argv[1:-1]  # one for each node
db = sqlite3.connect(sys.argv[-1], timeout=60)
db.executescript(f"""
    pragma journal_mode = wal;
    create table if not exists position (cursor);
    create table if not exists rows ({COLUMNS});
""")
headers = {"content-type": "application/json"}  # with users: "authorization": "Bearer TOKEN"


def data(text: str | dict[str, str] | None) -> str | bytes | None:
    return base64.b64decode(text["base64"]) if isinstance(text, dict) else text


while True:
    saved = db.execute("select cursor from position").fetchone()
    start = {"cursor": saved[0]} if saved else {"initial": True}
    body = json.dumps({**start, "wait_ms": 5000}).encode()
    request = urllib.request.Request(urls[0], body, headers)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            page = json.load(response)
    except (OSError, http.client.HTTPException) as error:
        status = getattr(error, "code", 503)
        if isinstance(error, urllib.error.HTTPError) and status < 500:
            print(error.read().decode(), file=sys.stderr)
        else:
            print(error, file=sys.stderr)
        if status in (409, 410):  # The feed has a gap, so copy the table again.
            db.executescript("delete from position")
        elif status < 500:
            sys.exit(1)
        else:  # Any node can continue the cursor.
            urls.append(urls.pop(0))
        time.sleep(1)
        continue
    with db:  # The changes and their cursor are one transaction.
        db.execute("begin immediate")
        if not saved:  # Readers keep the old rows until the new copy is complete.
            db.execute("drop table if exists refill")
            db.execute(f"create table refill ({COLUMNS})")
        is_refilling = db.execute("pragma table_info(refill)").fetchall() != []
        table = "refill" if is_refilling else "rows"
        for it in page["changes"]:
            if it["type"] == "put":
                row = (data(it["key"]), it["slot"], data(it["value"]), it.get("expires_at_micros"))
                db.execute(f"replace into {table} values (?, ?, ?, ?)", row)
            elif it["type"] == "delete":
                db.execute(f"delete from {table} where key = ?", (data(it["key"]),))
            else:
                db.execute(
                    f"""delete from {table} where slot between :first and :last
                       and cast(key as blob) >= cast(:start as blob)
                       and (:end is null or cast(key as blob) < cast(:end as blob))""",
                    {
                        "first": it["first_slot"],
                        "last": it["last_slot"],
                        "start": data(it["from"]),
                        "end": data(it.get("to")),
                    },
                )
        if is_refilling and page.get("complete_until_micros") is not None:
            # Renaming the table instead would lose the indexes that readers have added.
            db.execute("delete from rows")
            db.execute("insert into rows select * from refill")
            db.execute("drop table refill")
        db.execute("delete from position")
        db.execute("insert into position values (?)", (page["cursor"],))
