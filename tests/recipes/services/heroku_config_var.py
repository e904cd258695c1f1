"""Config vars and releases of a Heroku app, checked against `schema.json` of heroku/platform-api."""

import secrets
from dataclasses import dataclass

from mocking import Request, Response, StoreService, route


@dataclass(eq=False)
class Release:
    config: dict[str, str]
    status: str = "succeeded"


class Mock(StoreService):
    # With a release phase, each release is pending until the test calls `/_mock/finish`.
    variants = ("default", "release-phase")

    def set_up(self) -> None:
        self.params["app"] = "shop"
        self.access = {"token": secrets.token_hex(20)}
        self.refused_access = {"token": secrets.token_hex(20)}
        self.scopes = {self.access["token"]: "write-protected", self.refused_access["token"]: "read-protected"}
        self.releases = [Release({"MAIL_PASSWORD": "theirs", "REPORTS_URL": "theirs"})]

    @property
    def current(self) -> Release:
        return next(it for it in reversed(self.releases) if it.status == "succeeded")

    def read_entry(self, path: str) -> str | None:
        return self.current.config.get(path)

    def write_entry(self, path: str, value: str) -> None:
        self.releases.append(Release(self.current.config | {path: value}))

    def handle(self, request: Request) -> Response:
        if request.path.startswith("/apps/"):
            assert request.headers["accept"] == "application/vnd.heroku+json; version=3"
            if request.bearer not in self.scopes:
                return Response(401, {"id": "unauthorized", "message": "Invalid credentials provided."})
            if request.method != "GET" and request.bearer != self.access["token"]:
                return Response(403, {"id": "forbidden", "message": "the scope does not allow this"})
        return super().handle(request)

    @route("POST", "/_mock/finish")
    def finish_release(self, request: Request) -> Response:
        (pending,) = (it for it in self.releases if it.status == "pending")
        pending.status = request.json["status"]
        return Response(200, {})

    @route("GET", "/apps/shop/config-vars")
    def get_config(self, request: Request) -> Response:
        return Response(200, self.current.config, {"oauth-scope": self.scopes[request.bearer]})

    @route("PATCH", "/apps/shop/config-vars")
    def update_config(self, request: Request) -> Response:
        """While the release command runs, the response has the old values (heroku/cli#3345)."""
        assert request.json, "an empty update could restart the app"
        if request.json.keys() & self.releases[0].config:
            return Response(422, {"id": "invalid_params", "message": "Cannot overwrite attachment values."})
        if (config := self.current.config | request.json) != self.current.config:
            self.releases.append(Release(config, "pending" if self.variant == "release-phase" else "succeeded"))
        return self.get_config(request)

    @route("GET", "/apps/shop/releases")
    def list_releases(self, request: Request) -> Response:
        assert request.headers["range"].startswith("version ..; order=desc")
        releases = [
            {"version": version, "status": it.status, "current": it is self.current}
            for version, it in enumerate(self.releases, 1)
        ]
        return Response(206, releases[::-1])

    @route("GET", "/apps/shop/releases/{version}/config-vars")
    def get_release_config(self, _: Request, version: str) -> Response:
        return Response(200, self.releases[int(version) - 1].config)

    @route("GET", "/apps/shop/addons")
    def list_addons(self, _: Request) -> Response:
        # The database belongs to another app, and is attached to this one as `REPORTS`.
        owned = {"shop": ["MAIL_USER", "MAIL_PASSWORD"], "reports": ["DATABASE_URL"]}
        return Response(200, [{"app": {"name": app}, "config_vars": names} for app, names in owned.items()])

    @route("GET", "/apps/shop/addon-attachments")
    def list_attachments(self, _: Request) -> Response:
        return Response(200, [{"name": "MAIL"}, {"name": "REPORTS"}])
