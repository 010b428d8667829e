"""A pool of psycopg sessions that check their own state. See ../sessions_test.ts."""
import sys
import threading
import time

import psycopg

port, size, password = sys.argv[1], int(sys.argv[2]), sys.argv[3]
stopping = threading.Event()


def run(number):
    name = f"psycopg{number}"
    turn = 0
    try:
        with psycopg.connect(host="127.0.0.1", port=port, user="app", password=password, dbname="postgres", prepare_threshold=0) as session:
            session.execute("select set_config('app.tenant', %s, false), set_config('work_mem', '7MB', false)", [name])
            session.commit()
            while not stopping.is_set():
                state = session.execute("insert into turns values (%s, %s) returning current_setting('app.tenant') || current_setting('work_mem')", [name, turn + 1]).fetchone()[0]
                session.commit()
                turn += 1
                assert state == name + "7MB", state
                time.sleep(1)
        sys.stdout.write(f"{name} {turn}\n")
    except Exception as error:
        sys.stdout.write(f"{name} failed: {error!r}\n")


threads = [threading.Thread(target=run, args=[number]) for number in range(size)]
for thread in threads:
    thread.start()
sys.stdin.read()
stopping.set()
