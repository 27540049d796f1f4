# The blog of ../blog.ts. libpq's variables name the server.
import asyncio
import os
import sys
from pathlib import Path

import asyncpg
from aiohttp import web


async def respond(db, path, fields):
    if path == "/list":
        total = await db.fetchval("select count(*) from articles")
        page = await db.fetch("select title from articles where title >= $1 order by title limit 10", fields["title"])
        return f"{[row['title'] for row in page]} of {total}"
    if path == "/create":
        insert = "insert into articles (title, text) values ($1, $2) returning id"
        return str(await db.fetchval(insert, fields["title"], fields["text"]))
    article = await db.fetchrow("select * from articles where id = $1", int(fields["id"]))
    if path == "/update":
        await db.execute("insert into revisions (article_id, text) values ($1, $2)", article["id"], article["text"])
        await db.execute("update articles set text = $1 where id = $2", fields["text"], article["id"])
        return ""
    revisions = await db.fetchval("select count(*) from revisions where article_id = $1", article["id"])
    return f"{article['text']}, after {revisions} revisions"


async def create_application():
    pool = await asyncpg.create_pool()

    async def handle(request):
        fields = request.query or await request.post()
        async with pool.acquire() as db, db.transaction():
            return web.Response(text=await respond(db, request.path, fields))

    application = web.Application()
    application.router.add_route("*", "/{page}", handle)
    return application


async def migrate():
    db = await asyncpg.connect()
    await db.execute(Path("schema.sql").read_text())
    await db.close()


if sys.argv[1] == "migrate":
    asyncio.run(migrate())
else:
    web.run_app(create_application(), host="127.0.0.1", port=int(os.environ["PORT"]))
