#!/usr/bin/python3
"""An HTTP server that knows nothing of Revolve. It logs in to PostgreSQL for every request, and responds with its user."""

import os
import signal
import sys
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import psycopg2


def database_url():
    path = os.environ.get("DATABASE_URL_FILE")
    return Path(path).read_text().strip() if path else os.environ["DATABASE_URL"]


def session_user():
    with closing(psycopg2.connect(database_url())) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT session_user")
        return cursor.fetchone()[0]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            status, body = 200, "ok" if self.path == "/healthz" else session_user()
        except (psycopg2.Error, OSError) as error:
            status, body = 500, f"{os.uname().nodename}: {error}"
            self.log_error("%s", error)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body.encode())))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_request(self, *_):
        """Only errors are logged."""


class Server(ThreadingHTTPServer):
    # Closing the server waits for the requests in progress.
    daemon_threads = False


user = urlsplit(database_url()).username
if user and user == os.environ.get("CRASH_AS_USER"):
    sys.exit(f"exiting because CRASH_AS_USER is {user}")
with Server(("", 8080), Handler) as server:
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    print(f"started as {user}", flush=True)
    server.serve_forever()
