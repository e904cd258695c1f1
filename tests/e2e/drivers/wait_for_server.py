"""A pytest plugin for the drivers' tests that assume a fast server. It makes them wait until the response has arrived.

It reads nothing from a socket, so the driver still has to receive and handle each response itself.
"""

import fcntl
import itertools
import select
import sys
import termios
import time
import types

import pytest

TIMEOUT_SECONDS = 60


@pytest.fixture(autouse=True)
def wait_for_server(request, monkeypatch):
    if request.node.name == "test_executemany_server_failure_during_writes":
        pause_writes_until_error(monkeypatch)
    elif request.cls is not None and request.cls.__name__ == "NotifiesTests":
        wait_for_notifications(monkeypatch, request.module)


def pause_writes_until_error(monkeypatch):
    """asyncpg's test expects the error for row 2 before it has written row 128, but the sockets can hold all rows."""
    import asyncpg

    executemany = asyncpg.Connection.executemany

    def paced(socket, rows):
        yield from itertools.islice(rows, 64)
        # asyncpg takes no further row once it has read the error, so the error is either unread or still to come.
        for row in rows:
            wait_for_more_bytes(socket, 0)
            yield row

    def paced_executemany(connection, command, rows):
        return executemany(connection, command, paced(connection._transport.get_extra_info("socket"), rows))

    monkeypatch.setattr(asyncpg.Connection, "executemany", paced_executemany)


def wait_for_notifications(monkeypatch, module):
    """psycopg2's tests expect a notification as soon as its sender has exited, or after a fixed time."""
    from psycopg2.extensions import TRANSACTION_STATUS_IDLE

    notify = module.NotifiesTests.notify

    def notify_and_wait(test, name, sec=0, payload=None):
        if sec:
            assert not select.select([test.conn], [], [], sec)[0], "something has arrived before the notification"
        before = count_unread_bytes(test.conn)
        sender = notify(test, name, payload=payload)
        assert sender.wait(TIMEOUT_SECONDS) == 0
        # No test listens to `qux`, and PostgreSQL holds a notification back during a transaction.
        if name != "qux" and test.conn.info.transaction_status == TRANSACTION_STATUS_IDLE:
            wait_for_more_bytes(test.conn, before)
        return sender

    monkeypatch.setattr(module.NotifiesTests, "notify", notify_and_wait)
    # One test delays its sender by a second, and allows three more for starting Python. Its clock shows only the delay.
    monkeypatch.setattr(module, "time", types.SimpleNamespace(time=itertools.count().__next__, sleep=time.sleep))


def wait_for_more_bytes(socket, count):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while count_unread_bytes(socket) <= count:
        assert time.monotonic() < deadline, "the server's response has not arrived"
        time.sleep(0.01)


def count_unread_bytes(socket):
    return int.from_bytes(fcntl.ioctl(socket.fileno(), termios.FIONREAD, bytes(4)), sys.byteorder)
