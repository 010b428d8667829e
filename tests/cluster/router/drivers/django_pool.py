"""Django's persistent connections, each of which reads through a cursor with hold. See ../sessions_test.ts."""
import sys
import threading
import time

import django
from django.conf import settings
from django.core.signals import request_finished, request_started
from django.db import connection, models
from django.db.models.expressions import RawSQL

port, size, password = sys.argv[1], int(sys.argv[2]), sys.argv[3]
stopping = threading.Event()
settings.configure(USE_TZ=True, DATABASES={"default": {
    "ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": port, "NAME": "postgres",
    "USER": "app", "PASSWORD": password, "CONN_MAX_AGE": None,
}})
django.setup()


class Turn(models.Model):
    client = models.TextField(primary_key=True)
    turn = models.IntegerField()

    class Meta:
        app_label = "pool"
        db_table = "turns"


def serve(name, turn):
    request_started.send(None)
    Turn.objects.create(client=name, turn=turn)
    rows = Turn.objects.annotate(state=RawSQL("current_setting('app.tenant') || current_setting('work_mem')", []))
    for row in rows[:5].iterator(chunk_size=1):
        assert row.state == name + "7MB", row.state
        time.sleep(0.02)
    request_finished.send(None)


def run(number):
    name = f"django{number}"
    turn = 0
    try:
        connection.cursor().execute("set app.tenant = %s; set work_mem = '7MB'", [name])
        first = connection.connection
        while not stopping.is_set():
            turn += 1
            serve(name, turn)
            assert connection.connection is first, "it has connected again"
            time.sleep(1)
        sys.stdout.write(f"{name} {turn}\n")
    except Exception as error:
        sys.stdout.write(f"{name} failed: {error!r}\n")


for number in range(size):
    threading.Thread(target=run, args=[number]).start()
sys.stdin.read()
stopping.set()
