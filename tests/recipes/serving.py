"""Serves a mock on a loopback port, and records its exchanges."""

import asyncio
import importlib
import json
import os
import re
import socket
import threading
import traceback
from contextlib import closing, suppress
from http import HTTPStatus
from pathlib import Path

import yaml

from mocking import Json, Request, Response, Service, ServiceError

CATALOG = Path(__file__).resolve().parents[2] / "catalog"


def load_mock(recipe: str) -> type[Service]:
    """Return the class `Mock` of the recipe's module in `services`."""
    mock: type[Service] = importlib.import_module(f"services.{recipe.replace('-', '_')}").Mock
    return mock


class MockServer:
    """Runs until the process exits. One thread handles all requests, so an abandoned one is not overtaken."""

    def __init__(self, recipe: str, variant: str, relay: int | None = None) -> None:
        """Behind a `relay`, the mock announces that port, and applies each change at once."""
        listener = socket.create_server(("127.0.0.1", 0))
        self.recipe: Json = yaml.safe_load((CATALOG / f"{recipe}.yaml").read_text())
        self.port: int = listener.getsockname()[1]
        self.service = load_mock(recipe)(f"http://127.0.0.1:{relay or self.port}", variant)
        if relay is None:
            self.service.delays = {"usableAfter", "refusedAfter"} & self.recipe.get("keys", {}).keys()
        self.failures: list[str] = []
        self._assert_hosts_are_mocked()
        threading.Thread(target=asyncio.run, args=[self._serve(listener)], daemon=True).start()

    def _assert_hosts_are_mocked(self) -> None:
        for host in self.recipe["hosts"]:
            parameter = re.fullmatch(r"\{\{ params\.(\w+) \}\}", host)
            assert parameter, f"the host `{host}` must be one parameter, so that tests can replace it"
            url = self.service.params.get(parameter[1], "")
            assert f"{url}/".startswith(f"{self.service.url}/"), f"the mock must set `{parameter[1]}` to its own URL"

    async def _serve(self, listener: socket.socket) -> None:
        await self.service.start()
        await (await asyncio.start_server(self._exchange, sock=listener)).serve_forever()

    async def _exchange(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # The conformance test abandons requests on purpose.
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            method, target, _ = first.split(" ")
            headers = {name.lower(): value.strip() for name, value in (line.split(":", 1) for line in lines)}
            request = Request(method, target, headers, await reader.readexactly(int(headers.get("content-length", 0))))
            response = self._respond(request)
            self._record(request, response)
            writer.write(_encode_response(response))
            await writer.drain()

    def _respond(self, request: Request) -> Response:
        try:
            return self.service.handle(request)
        except ServiceError as error:
            return error.response
        except Exception:
            self.failures.append(f"{request.method} {request.target}")
            traceback.print_exc()
            return Response(418, "the mock did not expect this request")

    def _record(self, request: Request, response: Response) -> None:
        directory = os.environ.get("RECIPE_RECORDINGS")
        if directory and not request.path.startswith("/_mock/"):
            exchange = {"request": vars(request) | {"body": request.body.decode()}, "response": vars(response)}
            with Path(directory, f"{self.recipe['name']}.jsonl").open("a") as recording:
                print(json.dumps(exchange), file=recording)


def _encode_response(response: Response) -> bytes:
    is_text = isinstance(response.body, str | None)
    body = (response.body or "" if is_text else json.dumps(response.body)).encode()
    headers = {"content-type": "text/plain" if is_text else "application/json"} if body else {}
    headers |= {name.lower(): value for name, value in response.headers.items()}
    headers |= {"content-length": str(len(body)), "connection": "close"}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}\r\n{lines}\r\n".encode() + body
