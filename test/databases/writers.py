"""Writes through lbd until it is stopped, and prints TIME WRITER SERVER accepted|rejected for each write."""
import contextlib
import os
import threading
import time

import psycopg2


def session(name, writes):
    with contextlib.closing(psycopg2.connect(host="192.0.2.10", user="postgres", connect_timeout=5)) as connection:
        connection.autocommit = True
        cursor = connection.cursor()
        cursor.execute("select inet_server_addr()")
        (server,) = cursor.fetchone()
        for _ in range(writes):
            try:
                cursor.execute("insert into writes default values returning extract(epoch from clock_timestamp())")
                at, result = cursor.fetchone()[0], "accepted"
            except psycopg2.errors.ReadOnlySqlTransaction:  # like a connection pool, the writer keeps its connection
                at, result = time.time(), "rejected"
            os.write(1, f"{at} {name} {server} {result}\n".encode())
            time.sleep(0.01)


def writer(name, writes):
    while True:
        with contextlib.suppress(psycopg2.Error):
            session(name, writes)
        time.sleep(0.03)


for i in range(2):
    threading.Thread(target=writer, args=(f"long{i}", 10**9)).start()
    threading.Thread(target=writer, args=(f"short{i}", 1)).start()
