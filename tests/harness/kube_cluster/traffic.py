"""Requests `/` from a host until standard input is closed, and prints a line for each result. No request is retried."""

import select
import socket
import sys
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException

PAUSE_SECONDS = 0.1
TIMEOUT_SECONDS = 30


def wait_for_route(host):
    """Returns the address of a Service once kube-proxy routes it, which is a moment after its first pod is ready."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            with socket.create_connection((host, 80), timeout=1) as probe:
                return probe.getpeername()[0]
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(PAUSE_SECONDS)


address = wait_for_route(sys.argv[1])
while not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
    started = time.strftime("%H:%M:%S", time.gmtime())
    try:
        with closing(HTTPConnection(address, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            body = " ".join(response.read().decode().split())
        result = f"ok {body}" if response.status == 200 else f"{started} status {response.status}: {body}"
    except (OSError, HTTPException) as error:
        result = f"{started} {error!r}"
    print(result, flush=True)
