"""Shows that check_recording.py notices each kind of mismatch."""

import json
import unittest

from check_recording import Operation, check_exchange
from mocking import Json, Request, Response

KEY = {
    "allOf": [
        {"required": ["id", "name"], "properties": {"id": {"type": "string", "readOnly": True}}},
        {"properties": {"name": {"type": "string"}, "ttl": {"type": "integer", "nullable": True}}},
    ]
}
BODY = {"content": {"application/json": {"schema": {"$ref": "#/Key"}}}}
LIMIT = {"in": "query", "name": "limit", "schema": {"type": "integer", "maximum": 100}}
CREATE = Operation(
    "POST", "/keys", {"parameters": [LIMIT], "requestBody": BODY, "responses": {201: BODY}}, {"Key": KEY}
)
CREATED = Response(201, {"id": "1", "name": "app", "ttl": None})


def check(target: str, body: Json, response: Response = CREATED) -> str:
    """Return the verdicts on one exchange."""
    request = Request("POST", target, {"content-type": "application/json"}, json.dumps(body).encode())
    return "\n".join(map(" ".join, check_exchange(request, response, [CREATE])))


class CheckExchangeTest(unittest.TestCase):
    def test_a_described_exchange_matches(self) -> None:
        assert check("/keys?limit=100", {"name": "app"}) == "matches POST /keys 201"

    def test_an_undescribed_error_does_not_count_as_checked(self) -> None:
        assert check("/keys", {"name": "app"}, Response(401)) == "request only POST /keys 401"

    def test_mistakes_in_a_request_are_reported(self) -> None:
        assert "operation is not described" in check("/tokens", {"name": "app"})
        assert "query size: not described" in check("/keys?size=1", {"name": "app"})
        assert "maximum" in check("/keys?limit=101", {"name": "app"})
        assert "request.name: required" in check("/keys", {})
        assert "request.tll: not described" in check("/keys", {"name": "app", "tll": 1})
        assert "request.ttl: '1' is not of type" in check("/keys", {"name": "app", "ttl": "1"})

    def test_mistakes_in_a_response_are_reported(self) -> None:
        assert "status is not described" in check("/keys", {"name": "app"}, Response(200, CREATED.body))
        assert "response.id: required" in check("/keys", {"name": "app"}, Response(201, {"name": "app"}))
