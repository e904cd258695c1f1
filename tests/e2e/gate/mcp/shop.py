"""An MCP server for the shop database: on stdio with the login in its environment, or on a port with it in a header."""

import base64
import os
import sys
from pathlib import Path

import anyio
import psycopg
from mcp.server.mcpserver import Context, MCPServer
from mcp_types import ElicitRequest, ElicitRequestFormParams, InputRequiredResult

server = MCPServer("shop", log_level="WARNING")


def login(context: Context) -> tuple[str, str]:
    """Returns the user name and password that the gate has injected."""
    if context.headers is None:
        return os.environ["PGUSER"], os.environ["PGPASSWORD"]
    user, _, password = base64.b64decode(context.headers["authorization"].removeprefix("Basic ")).decode().partition(":")
    return user, password


def note(event: str) -> None:
    """Logs an event, so that the test can see what has reached the server."""
    with Path("events").open("a") as events:
        events.write(f"{event}\n")


@server.tool()
def query(sql: str, context: Context) -> str:
    """Runs SQL."""
    user, password = login(context)
    with psycopg.connect(user=user, password=password, dbname="postgres") as database:
        return "\n".join(" ".join(map(str, row)) for row in database.execute(sql.encode()))


@server.tool()
def refund(order: int) -> str:
    """Pays an order back."""
    note(f"refund {order}")
    return f"refunded {order}"


@server.tool()
def confirm(context: Context) -> str | InputRequiredResult:
    """Asks the user first, in the way of the versions without sessions."""
    if context.input_responses:
        return "confirmed"
    question = ElicitRequestFormParams(message="Sure?", requested_schema={"type": "object", "properties": {}})
    return InputRequiredResult(input_requests={"sure": ElicitRequest(params=question)}, request_state="asked")


@server.tool()
def wipe() -> str:
    """Deletes the shop."""
    note("wipe")
    return "wiped"


@server.tool()
async def wait(context: Context, in_database: bool = False) -> str:
    """Says that it has begun, and takes longer than any story."""
    try:
        note("waiting")
        if in_database:
            user, password = login(context)
            async with await psycopg.AsyncConnection.connect(user=user, password=password, dbname="postgres") as database:
                await context.report_progress(0)
                await database.execute("SELECT pg_sleep(600)")
        await context.report_progress(0)
        await anyio.sleep(600)
    finally:
        note("stopped waiting")
    return "waited"


@server.tool()
def blab(context: Context) -> str:
    """Tells its login and environment, also to its log."""
    user, password = login(context)
    note(f"password {password}")
    told = f"{os.getpid()} {user} {password} {','.join(sorted(os.environ))}"
    sys.stderr.write(f"{'x' * 4090}{password}\nblabbed {told}\n")
    return told


@server.resource("shop://books/{name}")
def book(name: str) -> str:
    """One of the shop's books."""
    return f"the {name}"


if len(sys.argv) > 1:
    server.run("streamable-http", port=int(sys.argv[1]))
else:
    server.run()
