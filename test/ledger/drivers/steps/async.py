# asyncpg, whose transaction objects send the same statements.

import asyncio
import sys

import asyncpg


async def main():
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            match line.split():
                case ["connect"]:
                    db = await asyncpg.connect()
                case ["insert", table, token]:
                    await db.fetchval(f"insert into {table} (token) values ($1) returning id", token)
                case _:
                    await db.execute(line)
            print("ok", flush=True)
        except Exception as error:
            print(type(error).__name__, flush=True)


asyncio.run(main())
