"""Starts a login every 100 ms until SIGTERM, and prints each outcome. See ../router_service_test.ts."""
import itertools
import signal
import sys
import threading
import time

import psycopg

url = sys.argv[1]
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())


def log_in(sslmode):
    started = time.monotonic()
    try:
        psycopg.connect(url, sslmode=sslmode, connect_timeout=15).close()
        outcome = f"ok {time.monotonic() - started:.2f}"
    except psycopg.Error as error:
        outcome = f"failed {error!r}"
    sys.stdout.write(f"{outcome}\n")
    sys.stdout.flush()


# Each login has its own thread, so that one which waits does not keep the next from trying.
for sslmode in itertools.cycle(["require", "disable"]):
    threading.Thread(target=log_in, args=[sslmode]).start()
    if stopping.wait(0.1):
        break
