"""The tokens and the authentication that GitLab's APIs share."""

import time

from mocking import DAY, Json, Key, Request, Response, Service, ServiceError, format_time, parse_time, route

OWNER = "/api/v4/{type}/acme%2Fshop"


def gitlab_error(status: int, message: str) -> ServiceError:
    """Build an error whose message starts with its status."""
    return ServiceError(status, {"message": f"{status} {message}"})


def parse_expiry(request: Request) -> float:
    """Read the date at whose start a new token expires."""
    expires = parse_time(request.json["expires_at"] + "T00:00:00Z")
    if not expires or not time.time() < expires <= time.time() + 365 * DAY:
        raise gitlab_error(400, "Bad request - the expiration date is out of range")
    return expires


class GitLabService(Service):
    variants: tuple[str, ...] = ("project", "group")

    def set_up(self) -> None:
        self.scopes: dict[Key, list[str]] = {}
        if self.variant != "personal":
            self.params |= {"owner": "acme/shop", "owner_type": self.variant}

    def add_token(self, name: str, scopes: list[str], expires: float | None = None) -> Key:
        key = Key(name, str(len(self.keys) + 1), expires=expires or (time.time() // DAY + 200) * DAY)
        self.keys.append(key)
        self.scopes[key] = scopes
        return key

    def authenticate(self, request: Request, *scopes: str) -> Key:
        """Return the caller's token, which needs one of the scopes if any are given."""
        key = next((key for key in self.keys if key.secret == request.headers.get("private-token")), None)
        if key is None or not key.is_active:
            raise gitlab_error(401, "Unauthorized")
        if scopes and not set(scopes) & set(self.scopes[key]):
            raise ServiceError(403, {"error": "insufficient_scope"})
        if (key.last_used or 0) < time.time() - 600:
            key.last_used = time.time()
        return key

    def authorize(self, request: Request, owner_type: str) -> None:
        assert owner_type == f"{self.variant}s"
        self.authenticate(request, "api", *(["read_api"] if request.method == "GET" else []))

    def describe(self, key: Key) -> Json:
        return {
            "id": int(key.id),
            "name": key.owner,
            "scopes": self.scopes[key],
            "active": key.is_active,
            "revoked": not key.is_active,
            "created_at": format_time(key.created),
            "last_used_at": format_time(key.last_used),
            "expires_at": str(format_time(key.expires))[:10],
        }

    @route("GET", "/api/v4/personal_access_tokens/self")
    def get_own_token(self, request: Request) -> Response:
        return Response(200, self.describe(self.authenticate(request)))
