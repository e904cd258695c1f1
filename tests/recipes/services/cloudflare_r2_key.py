"""Cloudflare's tokens as S3 keys. botocore verifies each signature, and the errors follow R2's documentation."""

import hashlib
import json

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from mocking import Key, Request, Response, ServiceError, route
from services import cloudflare_api_token
from services.cloudflare_api_token import ACCOUNT_ID, POLICIES, TOKENS

BUCKET_PREFIX = f"com.cloudflare.edge.r2.bucket.{ACCOUNT_ID}_eu_"
BUCKET_POLICY = POLICIES[0] | {"resources": {BUCKET_PREFIX + "invoices": "*"}}


def _error(status: int, code: str) -> ServiceError:
    return ServiceError(status, f"<Error><Code>{code}</Code></Error>", {"Content-Type": "application/xml"})


class Mock(cloudflare_api_token.Mock):
    """The `secret` of an application's key is the secret access key, and that of Revolve's own is the token."""

    reports = ("expires",)
    variants = ("account",)

    def set_up(self) -> None:
        super().set_up()
        self.params |= {"s3_url": self.url, "bucket": "invoices", "policies": json.dumps([BUCKET_POLICY])}

    def create_existing_key(self) -> Key:
        key = super().create_existing_key()
        key.rights[0][0] = BUCKET_POLICY
        return key

    @route("POST", TOKENS)
    def create(self, request: Request, owner: str) -> Response:
        response, key = super().create(request, owner), self.keys[-1]
        key.secret = hashlib.sha256(key.secret.encode()).hexdigest()
        return response

    @route("GET", "/{bucket}")
    def list_objects(self, request: Request, bucket: str) -> Response:
        fields = dict(part.strip().split("=") for part in request.authorization("AWS4-HMAC-SHA256").split(","))
        key_id = fields["Credential"].split("/")[0]
        if len(key_id) != 32:
            raise _error(400, "InvalidArgument")
        key = self.find_accepted_key(lambda key: key.id == key_id)
        if key is None:
            raise _error(401, "Unauthorized")
        headers = {name: request.headers[name] for name in fields["SignedHeaders"].split(";")}
        assert "x-amz-content-sha256" in headers
        signed = AWSRequest("GET", self.url + request.target, headers)
        signed.context["timestamp"] = headers["x-amz-date"]
        signer = S3SigV4Auth(Credentials(key.id, key.secret), "s3", "auto")
        if fields["Signature"] != signer.signature(
            signer.string_to_sign(signed, signer.canonical_request(signed)), signed
        ):
            raise _error(403, "SignatureDoesNotMatch")
        # A bucket of another jurisdiction gives this error too (cloudflare/sandbox-sdk#731).
        if not any(BUCKET_PREFIX + bucket in policy["resources"] for policy in key.rights[0]):
            raise _error(403, "AccessDenied")
        return Response(200, f"<ListBucketResult><Name>{bucket}</Name></ListBucketResult>")
