#!/usr/bin/env bash
# psqlODBC 13.02 of Debian 12 through pyodbc 4.0.34, PostgreSQL 18.6.
# Expected: once the server has ended the connection of an open transaction, some call raises an error.
# Seen: if closing a cursor is the first call to meet the dead connection, neither that call nor commit() raises one.
# Why it matters: after a restart or a failover, the application believes in a row that was rolled back.
. "$(dirname "$0")/lib/postgres.bash"
debian odbc-postgresql 1:13.02.0000-2+b1
debian python3-pyodbc 4.0.34-1+b2

server 5432
sql 5432 'create table orders (id int)'
cat >"$work/client.py" <<'END'
import sys
import pyodbc

address = f"Driver={{PostgreSQL Unicode}};Server={sys.argv[1]};Port=5432;Database=postgres;Uid=postgres"
db, admin = pyodbc.connect(address), pyodbc.connect(address, autocommit=True)
cursor = db.execute("insert into orders values (?)", 1)
admin.execute("select pg_terminate_backend(pid, 10000) from pg_stat_activity where state = 'idle in transaction'")
try:
    if sys.argv[2] == "close":
        cursor.close()
    db.commit()
    print("no error")
except pyodbc.Error:
    print("an error")
END
seen 'commit()' "$(/usr/bin/python3 "$work/client.py" "$work/data" keep)" 'an error'
seen 'close(), then commit()' "$(/usr/bin/python3 "$work/client.py" "$work/data" close)" 'no error'
seen 'Stored rows' "$(sql 5432 'select count(*) from orders')" 0
