"""Serves the example module that the argument names, as clients/scenarios/README.md describes."""

import asyncio
import importlib
import inspect
import logging
import os
import signal
import sys
from collections.abc import Callable

logging.basicConfig(level=logging.DEBUG)
logging.getLogger("sqlalchemy.pool").setLevel(logging.DEBUG)
logger = logging.getLogger("service")
example = importlib.import_module(sys.argv[1])


async def _call(function: Callable[..., object], *args: object) -> object:
    return await (function(*args) if inspect.iscoroutinefunction(function) else asyncio.to_thread(function, *args))


async def _respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    path = (await reader.readuntil(b"\r\n\r\n")).split()[1]
    try:
        status = await _call(example.order_status, int(path.removeprefix(b"/orders/")))
        writer.write(f"HTTP/1.0 200 OK\r\n\r\n{status}".encode())
    except Exception:
        logger.exception("the query failed")
        writer.write(b"HTTP/1.0 503 Service Unavailable\r\n\r\n")
    writer.close()


async def _serve() -> None:
    stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    if hasattr(example, "start_up"):
        await example.start_up()
    async with await asyncio.start_server(_respond, "127.0.0.1", os.environ["PORT"]):
        await stopped.wait()
    await _call(example.shut_down)


asyncio.run(_serve())
