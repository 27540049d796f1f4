# asyncpg prepares each statement in a request of its own.

import asyncio
import sys

import asyncpg


async def main(token):
    db = await asyncpg.connect()
    try:
        async with db.transaction():
            for table in ["debits", "credits"]:
                await db.fetchval(f"insert into {table} (token) values ($1) returning id", token)
        print("committed")
    except Exception as error:
        print(type(error).__name__, getattr(error, "sqlstate", ""))


asyncio.run(main(sys.argv[1]))
