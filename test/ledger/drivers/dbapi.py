# The drivers with Python's DB-API. The first argument names the module.

import importlib
import os
import sys

name, token = sys.argv[1:]
driver = importlib.import_module(name)
odbc = "Driver={{PostgreSQL Unicode}};Server={PGHOST};Port={PGPORT};Database={PGDATABASE};Uid={PGUSER};Pwd={PGPASSWORD}"
db = driver.connect(odbc.format(**os.environ) if name == "pyodbc" else "")
placeholder = "?" if driver.paramstyle == "qmark" else "%s"
try:
    for table in ["debits", "credits"]:
        cursor = db.cursor()
        cursor.execute(f"insert into {table} (token) values ({placeholder}) returning id", [token])
        cursor.close()
    db.commit()
    print("committed")
except driver.Error as error:
    state = error.args[0] if name == "pyodbc" else error.diag.sqlstate
    print(type(error).__name__, state or "")
