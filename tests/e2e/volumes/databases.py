"""Runs in a pod. `run` keeps writing to PostgreSQL and SQLite, and records each acknowledged write outside the
volumes. `check` runs the databases' own checks, and prints the stored writes."""

import itertools
import os
import random
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import psycopg2

os.environ.update(PGDATA="/data/postgres", PGHOST="/tmp")
SQLITE = "/data/sqlite.db"
ROWS = int(Path("/script/megabytes").read_text()) * 1000
WRITES = "create table if not exists writes (id text primary key, padding text)"
ITEMS = f"""create table if not exists items as select id, repeat(md5(id::text), 30) as padding, '' as last_write
    from generate_series(1, {ROWS}) id;
    create unique index if not exists by_id on items (id); create extension if not exists amcheck"""


def write(postgres, sqlite, log) -> None:
    postgres.autocommit = True
    cursor = postgres.cursor()
    cursor.execute(f"{WRITES}; {ITEMS}")
    sqlite.executescript(f"pragma journal_mode = wal; pragma wal_autocheckpoint = 50; {WRITES}")
    for count in itertools.count():
        value = os.urandom(8).hex()
        statements = "insert into writes values (%s); update items set last_write = %s where id = %s"
        cursor.execute(statements, [value, value, random.randint(1, ROWS)])
        log.write(f"postgres {value} {time.time()}\n")
        sqlite.execute("insert into writes values (?, ?)", [value, value * 10])
        sqlite.commit()
        log.write(f"sqlite {value} {time.time()}\n")
        # Frequent checkpoints recycle the logs, which breaks a copy that is not from one moment.
        if count % 20 == 0:
            cursor.execute("checkpoint")
        time.sleep(0.05)


def run() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    if not Path("/data/postgres").exists():
        options = ["--data-checksums", "--no-sync", "--waldir=/wal/postgres", "--wal-segsize=1"]
        subprocess.run(["initdb", *options], check=True)
    Path("/data/postgres/postmaster.pid").unlink(missing_ok=True)
    server = None
    with open(f"/acknowledged/{os.environ['NAMESPACE']}", "a", buffering=1) as log:
        while True:
            # A full disk stops the server.
            if server is None or server.poll() is not None:
                options = ["--jit=off", "--log_checkpoints=off", "--max_wal_size=32MB"]
                server = subprocess.Popen(["postgres", "-k", "/tmp", "-h", "", *options])
            try:
                with closing(psycopg2.connect("")) as postgres, closing(sqlite3.connect(SQLITE)) as sqlite:
                    write(postgres, sqlite, log)
            except (psycopg2.Error, sqlite3.Error) as error:
                print(error, flush=True)
                time.sleep(0.3)


def check() -> None:
    subprocess.run(["pg_amcheck", "--heapallindexed", "--schema=public"], check=True, stdout=sys.stderr)
    postgres, sqlite = psycopg2.connect("").cursor(), sqlite3.connect(SQLITE).cursor()
    postgres.execute("select count(*) from items")
    assert postgres.fetchall() == [(ROWS,)]
    findings = sqlite.execute("pragma integrity_check").fetchall()
    assert findings == [("ok",)], findings
    for name, cursor in [("postgres", postgres), ("sqlite", sqlite)]:
        cursor.execute("select id from writes")
        for (value,) in cursor:
            print(name, value)


{"run": run, "check": check}[sys.argv[1]]()
