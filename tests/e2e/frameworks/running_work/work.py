import functools
import time
from pathlib import Path

import psycopg


@functools.cache
def connect(url):
    return psycopg.connect(url, autocommit=True)


def work(url):
    connection = connect(url)
    while Path("hold").exists():
        Path("held").touch()
        time.sleep(0.05)
    return connection.execute("SELECT session_user").fetchone()[0]
