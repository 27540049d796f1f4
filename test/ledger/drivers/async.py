# asyncpg prepares each statement in a request of its own. A new comment keeps it from using its cache.

import asyncio
import sys

import asyncpg


async def main():
    db = None
    while token := (await asyncio.to_thread(sys.stdin.readline)).strip():
        try:
            if db is None or db.is_closed():
                db = await asyncpg.connect()
            async with db.transaction():
                for table in ["debits", "credits"]:
                    await db.fetchval(f"insert into {table} (token) values ($1) returning id -- {token[-8:]}", token)
            print("committed", flush=True)
        except Exception as error:
            print(type(error).__name__, getattr(error, "sqlstate", ""), flush=True)


asyncio.run(main())
