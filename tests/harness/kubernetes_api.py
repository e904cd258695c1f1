"""A mock of the Kubernetes Secrets API that follows its documentation: reads, merge patches, and server-side apply, which
tracks the manager of each field. Everything is kept in memory."""

import copy
import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

NAMESPACES = {"revolve-test"}
MAPS = [("data",), ("metadata", "annotations"), ("metadata", "labels")]
secrets, lock, writes = {}, threading.Lock(), 0


class Refused(Exception):
    def __init__(self, code, reason, message, causes=()):
        details = {"causes": list(causes)}
        self.code = code
        self.status = {"kind": "Status", "status": "Failure", "reason": reason, "message": message, "code": code, "details": details}


def fields(secret):
    """Returns the fields that a manager can own, keyed by path."""
    found = {}
    for path in MAPS:
        part = secret
        for step in path:
            part = part.get(step) or {}
        found.update({(*path, key): value for key, value in part.items()})
    return found


def change(kept, path, value):
    if value is None:
        kept["fields"].pop(path, None)
    else:
        kept["fields"][path] = value


def apply(kept, sent, manager, force):
    wanted, others = fields(sent), {name: owned for name, owned in kept["owners"].items() if name != manager}
    conflicts = [
        (path, name) for name, owned in others.items() for path in owned if path in wanted and kept["fields"].get(path) != wanted[path]
    ]
    if conflicts and not force:
        causes = [
            {"reason": "FieldManagerConflict", "message": f'conflict with "{name}" using v1', "field": "." + ".".join(path)}
            for path, name in conflicts
        ]
        raise Refused(409, "Conflict", f"Apply failed with {len(causes)} conflicts", causes)
    for path, name in conflicts:
        kept["owners"][name].discard(path)
    for path in kept["owners"].get(manager, set()) - set(wanted):
        if not any(path in owned for owned in others.values()):
            change(kept, path, None)
    for path, value in wanted.items():
        change(kept, path, value)
    kept["owners"][manager] = set(wanted)


def merge(kept, sent, manager):
    for path, value in fields(sent).items():
        if kept["fields"].get(path) != value:
            for owned in kept["owners"].values():
                owned.discard(path)
            change(kept, path, value)
            kept["owners"].setdefault(manager, set()).add(path)


class Api(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self):
        url = urlsplit(self.path)
        _, _, _, _, namespace, _, *name = url.path.split("/")
        asked = {key: values[0] for key, values in parse_qs(url.query).items()}
        length = int(self.headers.get("Content-Length") or 0)
        sent = json.loads(self.rfile.read(length)) if length else {}
        with lock:
            try:
                code, body = self.act(namespace, name[0] if name else sent["metadata"]["name"], asked, sent)
            except Refused as refused:
                code, body = refused.code, refused.status
        body = json.dumps(body).encode()
        self.send_response(code)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PATCH = do_POST = answer

    def act(self, namespace, name, asked, sent):
        global writes
        who = self.headers.get("Authorization", "").removeprefix("Bearer token-of-")
        if who not in ("admin", "revolve", "stranger"):
            raise Refused(401, "Unauthorized", "Unauthorized")
        if who == "stranger":
            what = f'User "{who}" cannot {self.command.lower()} resource "secrets" in API group "" in the namespace "{namespace}"'
            raise Refused(403, "Forbidden", f'secrets "{name}" is forbidden: {what}')
        kept = secrets.get((namespace, name))
        kind = self.headers.get("Content-Type")
        if kept is None and (self.command == "GET" or kind == "application/merge-patch+json"):
            raise Refused(404, "NotFound", f'secrets "{name}" not found')
        if namespace not in NAMESPACES:
            raise Refused(404, "NotFound", f'namespaces "{namespace}" not found')
        new = copy.deepcopy(kept) or {"fields": {}, "owners": {}, "version": 0}
        if kind == "application/apply-patch+yaml":
            apply(new, sent, asked["fieldManager"], asked.get("force") == "true")
        elif self.command != "GET":
            merge(new, sent, asked["fieldManager"])
        version = sent.get("metadata", {}).get("resourceVersion")
        if kept and version not in (None, str(kept["version"])):
            why = "the object has been modified; please apply your changes to the latest version and try again"
            raise Refused(409, "Conflict", f'Operation cannot be fulfilled on secrets "{name}": {why}')
        if new != kept and "dryRun" not in asked:
            writes += 1
            secrets[namespace, name] = new | {"version": writes}
        return 200 if kept else 201, self.shown(name, secrets.get((namespace, name), new))

    def shown(self, name, kept):
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "resourceVersion": str(kept["version"])}}
        for path, value in kept["fields"].items():
            part = secret
            for step in path[:-1]:
                part = part.setdefault(step, {})
            part[path[-1]] = value
        return secret

    def log_message(self, *_):
        pass


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Api).serve_forever()
