"""Service account keys in Google's IAM API, and their last use in Policy Analyzer."""

import base64
import time

from mocking import DAY, Json, Key, Request, Response, TargetService, format_time, route
from services._google import GoogleService, google_error, paginate

EMAIL = "orders@shop.iam.gserviceaccount.com"
KEYS = "/v1/projects/shop/serviceAccounts/{email}/keys"


class Mock(GoogleService, TargetService):
    accounts = (EMAIL,)
    variants = ("other-keys-and-last-use", "default")

    def set_up(self) -> None:
        self.reports = ("expires",)
        self.params["analyzer_url"] = self.url
        if self.variant != "default":
            self.own_account = EMAIL
            self.params["last_use"] = "true"
            self.reports += ("lastUsed",)
        super().set_up()
        self.system_key = self.add_key_file(EMAIL)
        self.uploaded_key = self.add_key_file(self.own_account)

    def create_existing_key(self) -> Key:
        key = self.add_key_file(EMAIL)
        key.expires, key.last_used = time.time() + 90 * DAY, time.time() - 2 * DAY
        return key

    def verify(self) -> None:
        assert {self.own_key, self.system_key, self.uploaded_key} <= set(self.keys)

    def describe(self, key: Key) -> Json:
        return {
            "name": f"projects/shop/serviceAccounts/{key.owner}/keys/{key.id}",
            "validAfterTime": format_time(key.created),
            "validBeforeTime": format_time(key.expires) or "9999-12-31T23:59:59Z",
            "keyOrigin": "USER_PROVIDED" if key is self.uploaded_key else "GOOGLE_PROVIDED",
            "keyType": "SYSTEM_MANAGED" if key is self.system_key else "USER_MANAGED",
        }

    @route("GET", KEYS)
    def list_keys(self, request: Request, email: str) -> Response:
        if email != EMAIL:
            raise google_error(404, "NOT_FOUND")
        keys = [
            key
            for key in map(self.describe, self.keys_of(email))
            if request.query.get("keyTypes") in (None, key["keyType"])
        ]
        return Response(200, {"keys": keys} if keys else {})

    @route("POST", KEYS)
    def create_key(self, _: Request, email: str) -> Response:
        if len(set(self.keys_of(email)) - {self.system_key}) >= 10:
            raise google_error(400, "FAILED_PRECONDITION")
        key = self.add_key_file(email)
        key.secret += "\n"
        return Response(200, self.describe(key) | {"privateKeyData": base64.b64encode(key.secret.encode()).decode()})

    @route("GET", KEYS + "/{id}")
    def get_key(self, _: Request, email: str, key_id: str) -> Response:
        return Response(200, self.describe(self.find_key(key_id, google_error(404, "NOT_FOUND"), email)))

    @route("DELETE", KEYS + "/{id}")
    def delete_key(self, _: Request, email: str, key_id: str) -> Response:
        self.keys.remove(self.find_key(key_id, google_error(404, "NOT_FOUND"), email))
        return Response(200, {})

    @route(
        "GET", "/v1/projects/shop/locations/global/activityTypes/serviceAccountKeyLastAuthentication/activities:query"
    )
    def query_activities(self, request: Request) -> Response:
        assert "last_use" in self.params
        activities = [
            {
                "fullResourceName": f"//iam.googleapis.com/{self.describe(key)['name']}",
                "activity": {"lastAuthenticatedTime": format_time(key.last_used)} if key.last_used else {},
            }
            for key in self.keys
        ]
        return paginate(request, "activities", activities)
