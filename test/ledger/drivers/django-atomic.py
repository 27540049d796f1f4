# Django's atomic(). The argument names the shape.

import os
import sys
from contextlib import suppress

from django import db
from django.conf import settings
from django.db.transaction import atomic

database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"], "CONN_MAX_AGE": None}
settings.configure(DATABASES={"default": database})
shape = sys.argv[1]


def insert(table, token):
    with db.connection.cursor() as cursor:
        cursor.execute(f"insert into {table} (token) values (%s)", [token.strip()])


def write(token):
    if shape == "careless":
        for table in ["debits", "credits"]:
            with suppress(db.Error):
                insert(table, token)
        return
    insert("debits", token)
    rows, caught = (2, [db.Error]) if shape == "caught" else (1, [])
    for _ in range(rows):
        with suppress(*caught), atomic():
            insert("credits", token)


for token in sys.stdin:
    try:
        with atomic():
            write(token)
        outcome = "committed"
    except db.Error as error:
        outcome = f"{type(error).__name__} {getattr(error.__cause__, 'sqlstate', None) or ''}"
    # Django does this at the end of each request.
    db.close_old_connections()
    print(outcome, flush=True)
