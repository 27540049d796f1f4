# The drivers with Python's DB-API. The first argument names the module.

import importlib
import os
import sys

name = sys.argv[1]
driver = importlib.import_module(name)
# Debian's odbcinst.ini turns on a log in /tmp, so the driver is named by its file, and that configuration is not read.
os.environ["ODBCSYSINI"] = os.devnull
odbc = "Driver=psqlodbcw.so;Server={PGHOST};Port={PGPORT};Database={PGDATABASE};Uid={PGUSER};Pwd={PGPASSWORD}"
placeholder = "?" if driver.paramstyle == "qmark" else "%s"
for line in sys.stdin:
    try:
        match line.split():
            case ["connect"]:
                db = driver.connect(odbc.format(**os.environ) if name == "pyodbc" else "")
                db.autocommit = True
            case ["begin"]:
                db.autocommit = False
            case ["commit" | "rollback" as end]:
                try:
                    getattr(db, end)()
                finally:
                    db.autocommit = True
            case ["insert", table, token]:
                db.cursor().execute(f"insert into {table} (token) values ({placeholder}) returning id", [token])
            case _:
                db.cursor().execute(line)
        print("ok", flush=True)
    except Exception as error:
        print(type(error).__name__, flush=True)
