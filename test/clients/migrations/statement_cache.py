"""
Runs Python drivers that cache statement descriptions while the tables change, and prints the results of each.
Usage: statement_cache.py URL
"""
import ast
import asyncio
import json
import os
import pathlib
import sys
from urllib.parse import urlsplit

import asyncpg
import psycopg
import pyodbc
from sqlalchemy.ext.asyncio import create_async_engine

URL = sys.argv[1]


def steps():
    for line in (pathlib.Path(__file__).parent / "steps.txt").read_text().splitlines():
        if not line.startswith("#"):
            action, times, value, sql = (part.strip() for part in line.split("|", 3))
            yield action, int(times), [ast.literal_eval(value)] if value else [], sql


def to_json(rows):
    return json.dumps([dict(row) for row in rows], default=str)


async def with_asyncpg():
    c = await asyncpg.connect(URL)

    async def run(sql, values):
        return to_json(await c.fetch(sql.replace("{}", "$1"), *values))

    return run, c.execute, c.close


async def with_sqlalchemy():
    engine = create_async_engine("postgresql+asyncpg://" + URL.split("://", 1)[1], isolation_level="AUTOCOMMIT")
    c = await engine.connect()

    async def run(sql, values):
        result = await c.exec_driver_sql(sql.replace("{}", "%s"), tuple(values))
        return to_json(row._mapping for row in result)

    async def close():
        await c.close()
        await engine.dispose()

    return run, lambda sql: c.exec_driver_sql(sql), close


async def with_psycopg():
    c = await psycopg.AsyncConnection.connect(URL, autocommit=True, row_factory=psycopg.rows.dict_row)

    async def run(sql, values):
        cursor = await c.execute(sql.replace("{}", "%s"), values or None, binary=True)
        return to_json(await cursor.fetchall())

    return run, c.execute, c.close


async def with_odbc():
    url = urlsplit(URL)
    options = f"Server={url.hostname};Port={url.port};Database={url.path[1:]};UID={url.username};PWD={url.password}"
    # Debian's odbcinst.ini turns on a log in /tmp.
    os.environ["ODBCSYSINI"] = os.devnull
    c = pyodbc.connect(f"Driver=psqlodbcw.so;{options};UseServerSidePrepare=1", autocommit=True)
    cursor = c.cursor()

    async def run(sql, values):
        cursor.execute(sql.replace("{}", "?"), *values)
        columns = [column[0] for column in cursor.description]
        return to_json(zip(columns, row) for row in cursor.fetchall())

    async def execute(sql):
        c.cursor().execute(sql)

    async def close():
        c.close()

    return run, execute, close


async def main():
    for driver in with_asyncpg, with_sqlalchemy, with_psycopg, with_odbc:
        changes = await psycopg.AsyncConnection.connect(URL, autocommit=True)
        run, execute, close = await driver()
        for action, times, values, sql in steps():
            for _ in range(times):
                try:
                    if action == "change":
                        await changes.execute(sql)
                    elif action == "own":
                        await execute(sql)
                    else:
                        print(driver.__name__, sql, await run(sql, values))
                except Exception as error:  # The driver's error is part of the compared output.
                    print(driver.__name__, sql, type(error).__name__, str(error).split("\n")[0])
        await close()
        await changes.close()


asyncio.run(main())
