"""Twilio, after `twilio_iam_v1.json` and `twilio_api_v2010.json` of twilio/twilio-oai. Errors follow public reports."""

import json
from urllib.parse import urlencode

from mocking import PAGE_SIZE, Key, NamedKeyService, Request, Response, ServiceError, route

ACCOUNT_SID = "AC" + "a" * 32
PERMISSIONS = ["/twilio/messaging/messages/create", "/twilio/messaging/messages/read"]
UNAUTHORIZED = ServiceError(401, {"code": 20003, "message": "Authenticate", "status": 401})


class Mock(NamedKeyService):
    variants = ("standard", "restricted")
    rights_params = ("permissions",)

    def set_up(self) -> None:
        own_key = self.create_lookalikes()
        self.access = {"secret": own_key.secret}
        self.params |= {"iam_url": self.url, "account_sid": ACCOUNT_SID, "key_sid": own_key.id}
        self.params["permissions"] = "standard" if self.variant == "standard" else ", ".join(PERMISSIONS)

    def create_key(self, name: str) -> Key:
        key = super().create_key(name)
        key.id = f"SK{key.id}"
        return key

    def create_existing_key(self) -> Key:
        key = super().create_existing_key()
        key.rights = {"allow": ["/twilio/verify/verification/create"]}
        return key

    def authenticate(self, request: Request, owner: str | None = None) -> Key:
        key = self.find_valid_key(request.basic[1], UNAUTHORIZED)
        if key.id != request.basic[0] or owner not in (None, key.owner):
            raise UNAUTHORIZED
        return key

    @route("GET", f"/2010-04-01/Accounts/{ACCOUNT_SID}/Applications.json")
    def list_applications(self, request: Request) -> Response:
        if self.authenticate(request).rights:
            raise ServiceError(401, {"code": 70051, "message": "Authorization Error", "status": 401})
        return Response(200, {"applications": []})

    @route("GET", "/v1/Keys")
    def list_keys(self, request: Request) -> Response:
        self.authenticate(request, "revolve")
        assert request.query["AccountSid"] == ACCOUNT_SID
        end = int(request.query.get("PageToken", 0)) + PAGE_SIZE
        keys = [{"sid": key.id, "friendly_name": key.name} for key in self.keys[end - PAGE_SIZE : end]]
        link = f"{self.url}/v1/Keys?{urlencode(request.query | {'PageToken': str(end)})}"
        return Response(200, {"keys": keys, "meta": {"next_page_url": link if self.keys[end:] else None}})

    @route("POST", "/v1/Keys")
    def create(self, request: Request) -> Response:
        self.authenticate(request, "revolve")
        form = request.form
        assert (form["AccountSid"], form.get("KeyType")) == (ACCOUNT_SID, "restricted" if "Policy" in form else None)
        key = self.create_key(form["FriendlyName"])
        key.rights = json.loads(form.get("Policy", "null"))
        if "permissions" in self.params:
            assert key.rights == ({"allow": PERMISSIONS} if self.variant == "restricted" else None)
        return Response(201, {"sid": key.id, "friendly_name": key.name, "secret": key.secret})

    @route("GET", "/v1/Keys/{sid}")
    @route("DELETE", "/v1/Keys/{sid}")
    def get_or_delete(self, request: Request, sid: str) -> Response:
        self.authenticate(request, "revolve")
        key = self.find_key(sid, ServiceError(404, {"code": 20404, "status": 404}))
        if request.method == "GET":
            return Response(200, {"sid": key.id, "friendly_name": key.name, "policy": key.rights})
        self.keys.remove(key)
        return Response(204)
