"""An agent that runs each line of its input as a command and prints the result. It uses the newest MCP version."""

import json
import os
import sys

import anyio
import httpx2
from mcp import Client
from mcp.client import session
from mcp.client.context import ClientRequestContext
from mcp.client.streamable_http import streamable_http_client
from mcp.client.subscriptions import SubscriptionLost
from mcp_types import ElicitRequestParams, ElicitResult, TextContent

# On a busy host a server takes longer to start, and the client would fall back to an older version.
session.DISCOVER_TIMEOUT_SECONDS = 120


def say(**fields: object) -> None:
    """Prints one line of JSON."""
    sys.stdout.write(json.dumps(fields) + "\n")
    sys.stdout.flush()


async def progress(progress: float, total: float | None, message: str | None) -> None:
    """Reports that a call has started."""
    say(progress=[progress, total, message])


async def agree(context: ClientRequestContext, params: ElicitRequestParams) -> ElicitResult:
    """Accepts every confirmation request."""
    return ElicitResult(action="accept", content={})


async def watch(client: Client) -> None:
    """Reports when the list of tools changes."""
    async with client.listen(tools_list_changed=True) as changes:
        say(version=client.protocol_version)
        try:
            async for _ in changes:
                say(changed=True)
        except SubscriptionLost:
            say(lost=True)


async def obey(client: Client) -> None:
    """Takes `[]` for the list of tools, and `[tool, arguments]` for a call."""
    while line := await anyio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
        match json.loads(line):
            case [tool, arguments]:
                result = await client.call_tool(tool, arguments, progress_callback=progress)
                text = "".join(part.text for part in result.content if isinstance(part, TextContent))
                say(result={"text": text, "isError": result.is_error})
            case _:
                say(tools=[tool.name for tool in (await client.list_tools()).tools])


async def main(url: str, task: str) -> None:
    """Connects with the token from the environment."""
    headers = {"Authorization": f"Bearer {os.environ['TOKEN']}", "Revolve-Task": task}
    async with (
        httpx2.AsyncClient(headers=headers, timeout=120, trust_env=False) as http,
        Client(streamable_http_client(url, http_client=http), elicitation_callback=agree) as client,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(watch, client)
        await obey(client)
        tasks.cancel_scope.cancel()


anyio.run(main, sys.argv[1], sys.argv[2])
