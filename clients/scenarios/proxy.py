"""A proxy in front of each node, which records requests and injects faults."""

import json
import select
import threading
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

CONNECTION_HEADERS = {"accept-encoding", "connection", "content-length", "host", "transfer-encoding", "upgrade"}


@dataclass
class Response:
    status: int
    document: dict | None = None
    headers: dict = field(default_factory=dict)


def problem(status, code, headers=None):
    document = {"status": status, "code": code, "detail": "injected by the scenario", "retryable": status in (429, 503)}
    return Response(status, document, {"content-type": "application/problem+json", **(headers or {})})


class Request(BaseHTTPRequestHandler):
    """Passes itself to the server's `respond`, which returns a response, or None to drop the connection."""

    def do_GET(self):
        self.route = self.path.partition("?")[0]
        self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if response := self.server.respond(self):
            body = b"" if response.document is None else json.dumps(response.document).encode()
            self.send_response_only(response.status)
            for name, value in {**response.headers, "content-length": len(body), "connection": "close"}.items():
                self.send_header(name, value)
            # The client may have cancelled the request.
            with suppress(ConnectionError):
                self.end_headers()
                self.wfile.write(body)

    do_POST = do_GET

    def acknowledges(self, revision, stage="enforced"):
        if self.route != "/v1/feed/acknowledgements":
            return False
        receipt = json.loads(self.body)
        return receipt["stage"] == stage and any(it["first"] <= revision <= it["last"] for it in receipt["ranges"])


class Server(ThreadingHTTPServer):
    request_queue_size = 64

    def handle_error(self, _request, _address):
        """Lets pytest see the exception, so that an assertion in a fault fails the test."""
        raise


@contextmanager
def serve(respond):
    """Yields the address of an HTTP server."""
    with Server(("127.0.0.1", 0), Request) as server:
        server.respond = respond
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


class Proxy:
    """Drops the connections to the nodes in `down`, and passes other requests to `handle`, which a test may replace."""

    def __init__(self, ports, secrets):
        self.ports, self.secrets = ports, secrets
        self.requests, self.down, self.handle = [], set(), self.forward

    def respond(self, node, request):
        request.node = node
        self.requests.append(request)
        return None if node in self.down else self.handle(request)

    def forward(self, request):
        with closing(HTTPConnection("127.0.0.1", self.ports[request.node])) as upstream:
            try:
                upstream.request(request.command, request.path, request.body, _end_to_end(request.headers))
                # A long poll also ends when the client cancels it, or when the test takes the node down.
                while not (ready := select.select([upstream.sock, request.connection], [], [], 0.1)[0]):
                    if request.node in self.down:
                        break
                if request.connection in ready or request.node in self.down:
                    return None
                response = upstream.getresponse()
                document = json.loads(response.read() or "null")
            except ConnectionError, HTTPException:
                return None
        if document and document.get("password"):
            self.secrets.add(document["password"])
        return Response(response.status, document, _end_to_end(response.headers))

    def receipts(self, revision, stage="enforced"):
        return [json.loads(request.body) for request in self.requests if request.acknowledges(revision, stage)]


def _end_to_end(headers):
    return {name: value for name, value in headers.items() if name.lower() not in CONNECTION_HEADERS}
