"""Holds 1,000 idle connections, and uses each of them once a file exists. See ../drivers_test.ts."""
import os
import sys
import time

import psycopg

url, signal_file = sys.argv[1:]
clients = [psycopg.connect(url, autocommit=True) for _ in range(1000)]
for client in clients:
    client.execute("select")
print("connected", flush=True)
while not os.path.exists(signal_file):
    time.sleep(0.2)
print(sum(client.execute("insert into writes values ('idle')").rowcount for client in clients), "rows", flush=True)
