"""An order service with psycopg, in two shapes: `orders.py pool FILE` and `orders.py replica`.

`GET /order` writes one row and responds with `ok USER`. Every failure is appended to the file `$FAILURES`.
"""

import json
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any, Self

import psycopg
from psycopg_pool import ConnectionPool

SERVICE = os.environ["SERVICE"]
Routes = dict[str, Callable[[], object]]


@contextmanager
def recorded(action: str) -> Iterator[None]:
    """Record a failure, also one that the pool would hide by trying again."""
    try:
        yield
    except Exception as error:
        with Path(os.environ["FAILURES"]).open("a") as failures:
            failures.write(f"{SERVICE}: {action} failed: {error!r}\n")
        raise


def order(connect: Callable[[], AbstractContextManager[psycopg.Connection]]) -> str:
    """Write one row, and return the user that wrote it."""
    with recorded("an order"), connect() as connection:
        [(user,)] = connection.execute("SELECT place_order(%s)", [SERVICE]).fetchall()
    return str(user)


def listen(routes: Routes) -> HTTPServer:
    """Create a server that handles one request at a time."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            # Send the headers first, so that the client can tell an interrupted request from one never accepted.
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(f"ok {routes[self.path]()}".encode())

    server = HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler)
    server.timeout = 0.1
    return server


def run_pool(file: Path) -> None:
    """Serve from a pool. The agent writes the login to `file` and sends SIGHUP."""
    login = json.loads(file.read_text())
    may_log_in, must_reload = threading.Semaphore(), threading.Event()

    class Connection(psycopg.Connection):
        @classmethod
        def connect(cls, conninfo: str = "", **options: Any) -> Self:  # noqa: ANN401
            with may_log_in, recorded("a login"):
                current = login
                return super().connect(conninfo, user=current["username"], password=current["password"], **options)

    # Connections are not checked before use, so a terminated session fails a query.
    pool = ConnectionPool(
        os.environ["DATABASE_URL"], connection_class=Connection, min_size=2, max_lifetime=3, open=True
    )

    def resume() -> None:
        pool.drain()
        may_log_in.release()

    signal.signal(signal.SIGHUP, lambda *_: must_reload.set())
    server = listen(
        {
            "/order": lambda: order(pool.connection),
            "/health": lambda: login["version"],
            "/pause": may_log_in.acquire,
            "/resume": resume,
        }
    )
    while True:
        server.handle_request()
        if must_reload.is_set():
            must_reload.clear()
            with recorded("a reload"):
                login = json.loads(file.read_text())
            pool.drain()


def run_replica() -> None:
    """Log in for each request with the login in the environment, and finish the current request at SIGTERM."""
    must_stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: must_stop.set())
    server = listen(
        {
            "/order": lambda: order(lambda: psycopg.connect(os.environ["DATABASE_URL"])),
            "/health": lambda: "",
            "/crash": lambda: os.kill(os.getpid(), signal.SIGKILL),
        }
    )
    # As in a container, nothing outlives `revolve exec`.
    while not must_stop.is_set() and Path("/proc", os.environ["EXEC_PID"]).exists():
        server.handle_request()


if sys.argv[1] == "pool":
    run_pool(Path(sys.argv[2]))
else:
    run_replica()
