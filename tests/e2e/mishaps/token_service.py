"""Usage: token_service.py PORT RING_FILE.

GET verifies the bearer token with the ring. POST returns a token that is signed with the key in the file that the body names.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import jwt

AUDIENCE = "revolve-key-check"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        token = self.headers["Authorization"].removeprefix("Bearer ")
        keys = json.loads(Path(sys.argv[2]).read_text())["jwks"]
        try:
            key = jwt.PyJWKSet.from_json(keys)[jwt.get_unverified_header(token)["kid"]]
            jwt.decode(token, key.key, algorithms=["ES256"], audience=AUDIENCE)
        except (jwt.PyJWTError, KeyError):
            self.respond(401, "")
        else:
            self.respond(200, "")

    def do_POST(self):
        ring = json.loads(Path(self.rfile.read(int(self.headers["Content-Length"])).decode()).read_text())
        self.respond(200, jwt.encode({"aud": AUDIENCE}, ring["key"], "ES256", {"kid": ring["kid"]}))

    def respond(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body.encode())


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
