"""Base classes for the stateful mocks that the catalog's recipes are tested against."""

import base64
import json
import re
import secrets
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, TypeVar
from urllib.parse import parse_qsl, unquote, urlsplit

type Json = Any
DAY = 86400
# Mocks return short pages, so that a recipe finds its keys only by paging.
PAGE_SIZE = 3
# How long a service's servers disagree about a new or deleted key.
LAG_SECONDS = 0.5


@dataclass
class Request:
    """A request as it was received. `target` is the encoded path and query, and header names are in lower case."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes

    @property
    def path(self) -> str:
        return urlsplit(self.target).path

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query, keep_blank_values=True))

    @property
    def json(self) -> Json:
        assert "json" in self.headers["content-type"]
        return json.loads(self.body)

    @property
    def form(self) -> dict[str, str]:
        assert self.headers["content-type"].startswith("application/x-www-form-urlencoded")
        return dict(parse_qsl(self.body.decode(), keep_blank_values=True))

    @property
    def bearer(self) -> str:
        return self.authorization("Bearer")

    @property
    def basic(self) -> tuple[str, str]:
        username, _, password = base64.b64decode(self.authorization("Basic")).decode().partition(":")
        return username, password

    def authorization(self, scheme: str) -> str:
        """Return the credentials of this scheme, or empty text."""
        used, _, credentials = self.headers.get("authorization", "").partition(" ")
        return credentials if used == scheme else ""


@dataclass
class Response:
    """A body of text is sent as it is, and any other as JSON."""

    status: int
    body: Json = None
    headers: dict[str, str] = field(default_factory=dict)


class ServiceError(Exception):
    """An error response of the service. Any other exception in a handler fails the test."""

    def __init__(self, status: int, body: Json = None, headers: dict[str, str] | None = None) -> None:
        self.response = Response(status, body, headers or {})


Handler = TypeVar("Handler", bound=Callable[..., Response])


def route(method: str, path: str) -> Callable[[Handler], Handler]:
    """Mark a handler. It receives the request and the decoded value of each `{placeholder}`, in order."""

    def mark(handler: Handler) -> Handler:
        handler.__dict__.setdefault("routes", []).append((method, path))
        return handler

    return mark


def match_path(template: str, path: str) -> list[str] | None:
    """Return the values of the placeholders. `{name}` is within one segment, and `{+name}` can span several."""
    pattern = "".join(
        "(.+)" if part.startswith("{+") else "([^/]+)" if part.startswith("{") else re.escape(part)
        for part in re.split(r"(\{[^}]*\})", template)
    )
    match = re.fullmatch(pattern, path)
    return [unquote(value) for value in match.groups()] if match else None


def count_literals(template: str) -> int:
    """Rank a path template. Among those that match, the one with the most literal text wins."""
    return len(re.sub(r"\{[^}]*\}", "", template))


def format_time(seconds: float | None) -> str | None:
    """Format Unix seconds as RFC 3339."""
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def parse_time(text: str | None) -> float | None:
    """Parse RFC 3339 as Unix seconds."""
    return None if text is None else datetime.fromisoformat(text).timestamp()


@dataclass(eq=False)
class Key:
    """A key that a service has issued. Times are Unix seconds."""

    owner: str
    id: str = field(default_factory=lambda: secrets.token_hex(16))
    secret: str = field(default_factory=lambda: secrets.token_hex(20))
    name: str = ""
    created: float = field(default_factory=time.time)
    expires: float | None = None
    last_used: float | None = None
    is_active: bool = True
    # What the key may do, in the form that its mock chooses.
    rights: Json = None

    @property
    def is_valid(self) -> bool:
        return self.is_active and (self.expires is None or self.expires > time.time())


@dataclass
class RecentChange:
    """A secret that has become valid or invalid. `snapshot` is the key at the time when the secret was valid."""

    snapshot: Key
    # What a server finds that has not learned of the change.
    stale_result: Key | None
    until: float = field(default_factory=lambda: time.monotonic() + LAG_SECONDS)
    lookups: int = 0


class Service(ABC):
    """A mock of one service. It handles one request at a time."""

    # Each variant, such as a way to sign in, is tested with a new mock.
    variants: tuple[str, ...] = ("default",)

    def __init__(self, url: str, variant: str) -> None:
        self.url = url
        self.variant = variant
        self.params = {"url": url}
        self.access: dict[str, str] = {}
        self.keys: list[Key] = []
        # The recipe's `usableAfter` and `refusedAfter`, if it declares them.
        self.delays: set[str] = set()
        self.recent_changes: list[RecentChange] = []
        self.set_up()

    @abstractmethod
    def set_up(self) -> None:
        """Create the initial state, and fill in `params` and `access`."""

    async def start(self) -> None:
        """Start servers for other protocols. They share the thread that handles the HTTP requests."""
        return

    def handle(self, request: Request) -> Response:
        matches = [
            (count_literals(template), name, values)
            for name in dir(type(self))
            for method, template in getattr(getattr(type(self), name), "routes", ())
            if method == request.method and (values := match_path(template, request.path)) is not None
        ]
        assert matches, f"the mock has no route for {request.method} {request.path}"
        _, name, values = max(matches)
        handler: Callable[..., Response] = getattr(self, name)
        before = {key.secret: (replace(key), key) for key in self.keys if key.is_valid}
        response = handler(request, *values)
        after = {key.secret: replace(key) for key in self.keys if key.is_valid}
        if "usableAfter" in self.delays:
            self.recent_changes += [RecentChange(after[secret], None) for secret in after.keys() - before]
        if "refusedAfter" in self.delays:
            self.recent_changes += [RecentChange(*before[secret]) for secret in before.keys() - after]
        return response

    def find_accepted_key(self, matches: Callable[[Key], bool]) -> Key | None:
        """Authenticate. Just after a change, every second request reaches a server that has not learned of it."""
        recent = (it for it in reversed(self.recent_changes) if it.until > time.monotonic() and matches(it.snapshot))
        if change := next(recent, None):
            change.lookups += 1
            if change.lookups % 2 == 0:
                return change.stale_result
        return next((key for key in self.keys if key.is_valid and matches(key)), None)


class TargetService(Service):
    """A service whose keys are rotated. The keys that `set_up` adds for other owners must survive every test."""

    accounts: tuple[str, ...]
    # The value that the conformance test starts from, for a key that rotates itself.
    first_value: str | None = None
    # Which of `expires` and `lastUsed` Revolve must learn about the key from `create_existing_key`.
    reports: tuple[str, ...] = ()
    # The parameters that declare rights. They are left out when a key is adopted, so that its successors inherit.
    rights_params: tuple[str, ...] = ()
    # The expiry of Revolve's own access, if the recipe can learn it.
    own_expiry: float | None = None

    def create_existing_key(self) -> Key | None:
        """Add a key with unusual rights that an application already uses, so that adoption is tested too."""
        return None

    def verify(self) -> None:
        """Make further assertions about the state after a test."""

    def add_key(self, key: Key) -> Key:
        self.keys.append(key)
        return key

    def keys_of(self, owner: str) -> list[Key]:
        return [key for key in self.keys if key.owner == owner]

    def find_key(self, key_id: str, missing: ServiceError, owner: str | None = None) -> Key:
        for key in self.keys:
            if key.id == key_id and owner in (None, key.owner):
                return key
        raise missing

    def find_valid_key(self, secret: str, refusal: ServiceError) -> Key:
        if key := self.find_accepted_key(lambda key: key.secret == secret):
            return key
        raise refusal


class NamedKeyService(TargetService):
    """A service at which a key's name tells which credential it belongs to."""

    # The name needs escaping in a URL or form.
    accounts = ("orders&co",)

    def create_key(self, name: str) -> Key:
        return self.add_key(Key(self.accounts[0], name=name))

    def create_other_key(self, name: str, owner: str = "another credential") -> Key:
        key = self.create_key(name)
        key.owner = owner
        return key

    def create_lookalikes(self) -> Key:
        """Add keys that a careless list would include. Return Revolve's own, which has the credential's name."""
        self.create_other_key(f"{self.accounts[0]}-eu")
        self.create_other_key(f"old {self.accounts[0]}")
        return self.create_other_key(self.accounts[0], "revolve")

    def create_existing_key(self) -> Key:
        return self.create_key(self.accounts[0])


class SelfRevokingService(TargetService):
    """The service of a recipe of `kind: key`. The variant `ineffective` confirms a revocation, but ignores it."""

    accounts = ("dev",)

    def set_up(self) -> None:
        self.request_count = 0
        self.create_key().owner = "another user"

    def handle(self, request: Request) -> Response:
        self.request_count += 1
        return super().handle(request)

    @abstractmethod
    def create_key(self) -> Key:
        """Add a key in the service's format."""


class StoreService(Service):
    """A service that Revolve writes to. The Rust tests use `/_mock/read` and `/_mock/write` as another client."""

    # Access that may not write.
    refused_access: dict[str, str]

    @abstractmethod
    def read_entry(self, path: str) -> str | None:
        """Return what a consumer receives."""

    @abstractmethod
    def write_entry(self, path: str, value: str) -> None:
        """Replace the entry as another client would."""

    @route("POST", "/_mock/read")
    def control_read(self, request: Request) -> Response:
        return Response(200, {"value": self.read_entry(request.json["path"])})

    @route("POST", "/_mock/write")
    def control_write(self, request: Request) -> Response:
        """Replace the entry or, given a `key`, one member of the JSON object in it."""
        path, value = request.json["path"], request.json["value"]
        if key := request.json.get("key"):
            value = json.dumps(json.loads(self.read_entry(path) or "{}") | {key: value})
        self.write_entry(path, value)
        return Response(200, {})
