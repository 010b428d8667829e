"""Inserts rows with psycopg, asyncpg or Django, and prints each outcome. See ../drivers_test.ts."""
import asyncio
import json
import sys
import time

name, target = sys.argv[1:]
INSERT = f"insert into writes values ('{name}')"


def with_psycopg():
    import psycopg
    connection = psycopg.connect(target, autocommit=True)

    def write():
        nonlocal connection
        if connection.closed:
            connection = psycopg.connect(target, autocommit=True)
        connection.execute(INSERT)
    return write


def with_asyncpg():
    import asyncpg
    loop = asyncio.new_event_loop()
    pool = loop.run_until_complete(asyncpg.create_pool(target, min_size=1, loop=loop))
    return lambda: loop.run_until_complete(pool.execute(INSERT))


def with_django():
    from django.conf import settings
    from django.db import close_old_connections, connection
    database = {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None, **json.loads("{" + target + "}")}
    settings.configure(DATABASES={"default": database})

    def write():
        # Django does this at the start of each request.
        close_old_connections()
        connection.cursor().execute(INSERT)
    return write


write = {"asyncpg": with_asyncpg, "Django": with_django}.get(name, with_psycopg)()
while True:
    try:
        write()
        print("ok", flush=True)
    except Exception as error:
        print("error", repr(error), flush=True)
    time.sleep(0.2)
