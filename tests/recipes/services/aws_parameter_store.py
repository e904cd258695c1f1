"""AWS Parameter Store. botocore verifies each signature, and validates each request and result against its model."""

import re
import secrets

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.loaders import Loader
from botocore.model import ServiceModel
from botocore.validate import validate_parameters

from mocking import Json, Request, Response, ServiceError, StoreService, route

AWS_JSON = {"content-type": "application/x-amz-json-1.1"}
MODEL = ServiceModel(Loader().load_service_model("ssm", "service-2"))


class Mock(StoreService):
    variants = ("bundle", "value")

    def set_up(self) -> None:
        self.params |= {"region": "eu-west-1", "format": self.variant}
        self.access = {"access_key_id": "TESTWRITER", "secret_access_key": secrets.token_hex(20)}
        self.refused_access = {"access_key_id": "TESTREADER", "secret_access_key": secrets.token_hex(20)}
        if self.variant == "value":
            self.access["session_token"] = secrets.token_hex(40)
            self.params["kms_key_id"] = "alias/shop"
        self.versions: dict[str, list[str]] = {}
        # The parameters that somebody else has written, with their own key and the advanced tier.
        self.custom: set[str] = set()

    def read_entry(self, path: str) -> str | None:
        return self.versions[path][-1] if path in self.versions else None

    def write_entry(self, path: str, value: str) -> None:
        self.versions.setdefault(path, []).append(value)
        self.custom.add(path)

    def authenticate(self, request: Request) -> dict[str, str]:
        fields = dict(part.strip().split("=") for part in request.authorization("AWS4-HMAC-SHA256").split(","))
        access = self.access if fields["Credential"].startswith("TESTWRITER/") else self.refused_access
        assert request.headers.get("x-amz-security-token") == access.get("session_token")
        headers = {name: request.headers[name] for name in fields["SignedHeaders"].split(";")}
        assert {"host", "x-amz-date", "x-amz-target"} <= set(headers)
        signed = AWSRequest(request.method, self.url + request.target, headers, request.body)
        signed.context["timestamp"] = headers["x-amz-date"]
        signer = SigV4Auth(Credentials(access["access_key_id"], access["secret_access_key"]), "ssm", "eu-west-1")
        signature = signer.signature(signer.string_to_sign(signed, signer.canonical_request(signed)), signed)
        if (fields["Credential"], fields["Signature"]) != (signer.scope(signed), signature):
            raise _error(code="InvalidSignatureException")
        return access

    @route("POST", "/")
    def call_operation(self, request: Request) -> Response:
        assert request.headers["content-type"] == AWS_JSON["content-type"]
        prefix, name = request.headers["x-amz-target"].split(".")
        assert prefix == MODEL.metadata["targetPrefix"]
        if self.authenticate(request) is not self.access and name != "GetParameter":
            raise _error(code="AccessDeniedException")
        operation = MODEL.operation_model(name)
        validate_parameters(request.json, operation.input_shape)
        if name in ("GetParameter", "DeleteParameter") and request.json["Name"] not in self.versions:
            raise _error(code="ParameterNotFound")
        handlers = {"GetParameter": self.get, "PutParameter": self.put, "DeleteParameter": self.delete}
        result = (handlers | {"DescribeParameters": self.describe})[name](request.json)
        validate_parameters(result, operation.output_shape)
        return Response(200, result, AWS_JSON)

    def get(self, body: Json) -> Json:
        assert body["WithDecryption"]
        versions = self.versions[body["Name"]]
        return {"Parameter": {"Name": body["Name"], "Value": versions[-1], "Version": len(versions)}}

    def describe(self, body: Json) -> Json:
        [name] = body["ParameterFilters"][0]["Values"]
        settings = {"KeyId": "alias/team", "Tier": "Advanced"} if name in self.custom else {"Tier": "Standard"}
        return {"Parameters": [{"Name": name} | settings] if name in self.versions else []}

    def put(self, body: Json) -> Json:
        is_custom = body["Name"] in self.custom
        key = self.params.get("kms_key_id", "alias/team" if is_custom else None)
        assert (body["Type"], body.get("KeyId")) == ("SecureString", key)
        assert not (is_custom and body["Overwrite"]) or body["Tier"] == "Advanced"
        if not 0 < len(body["Value"]) <= 4096:
            raise _error(code="ValidationException")
        if body["Name"] in self.versions and not body["Overwrite"]:
            raise _error(code="ParameterAlreadyExists")
        if not re.search(body.get("AllowedPattern", ""), body["Value"]):
            raise _error(code="ParameterPatternMismatchException")
        self.versions.setdefault(body["Name"], []).append(body["Value"])
        return {"Version": len(self.versions[body["Name"]])}

    def delete(self, body: Json) -> Json:
        del self.versions[body["Name"]]
        self.custom.discard(body["Name"])
        return {}


def _error(code: str) -> ServiceError:
    return ServiceError(400, {"__type": code}, AWS_JSON)
