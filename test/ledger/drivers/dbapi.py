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
db = None
for line in sys.stdin:
    try:
        db = db or driver.connect(odbc.format(**os.environ) if name == "pyodbc" else "")
        for table in ["debits", "credits"]:
            cursor = db.cursor()
            cursor.execute(f"insert into {table} (token) values ({placeholder}) returning id", [line.strip()])
            cursor.close()
        db.commit()
        print("committed", flush=True)
    except driver.Error as error:
        try:
            db.rollback()
            # psqlODBC's rollback also succeeds without a connection.
            if name == "pyodbc":
                db.execute("select 1").close()
                db.rollback()
        except Exception:
            db = None
        state = error.args[0] if name == "pyodbc" else error.diag.sqlstate
        print(type(error).__name__, state or "", flush=True)
