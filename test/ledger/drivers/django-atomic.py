# Django's atomic(). In the shape `caught`, the application goes on after an error of the inner block.

import os
import sys
from contextlib import suppress

from django import db
from django.conf import settings
from django.db.transaction import atomic

database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"], "CONN_MAX_AGE": None}
settings.configure(DATABASES={"default": database})
caught = [db.Error] if sys.argv[1] == "caught" else []


def insert(table, token):
    with db.connection.cursor() as cursor:
        cursor.execute(f"insert into {table} (token) values (%s)", [token.strip()])


for token in sys.stdin:
    try:
        with atomic():
            insert("debits", token)
            with suppress(*caught), atomic():
                insert("credits", token)
        outcome = "committed"
    except db.Error as error:
        outcome = f"{type(error).__name__} {getattr(error.__cause__, 'sqlstate', None) or ''}"
    # Django does this at the end of each request.
    db.close_old_connections()
    print(outcome, flush=True)
