"""Runs moto with two accounts, the policies of the guide, and the delays that AWS and its users describe.

Arguments: the directory of the guides, and then those of moto. It writes its files to the current directory:
`setup.json` has the keys, and `calls` has a line for each call, with whether its policy allowed it.
"""

import datetime
import fnmatch
import json
import random
import re
import sys
import time
from pathlib import Path

from moto import settings
from moto.core import exceptions
from moto.core.utils import utcnow
from moto.iam import access_control
from moto.iam import models as iam
from moto.kms.models import kms_backends
from moto.s3.models import s3_backends
from moto.secretsmanager import models as secrets
from moto.server import main
from moto.sts import models as sts

HOME, OTHER, REGION, REPLICA_REGION = "123456789012", "222222222222", "us-east-1", "eu-west-1"
EXTERNAL_ID = "shop-7f3a"
SESSION_SECONDS, PROPAGATION_SECONDS, REPLICATION_SECONDS = 20, 1.5, 2
# A use is recorded only if the last record is older than the first value, and is reported after the second.
USE_GRANULARITY_SECONDS, USE_REPORT_SECONDS = 2, 1
# Revolve waits 15 minutes after the last recorded use. Once a key has been quiet for this long, its use is reported as that old.
QUIET_KEY_SECONDS = 4
S3_ACTIONS = {"s3:HeadObject": "s3:GetObject", "s3:DeleteObjects": "s3:DeleteObject"}

random.seed(1)
home, other = iam.iam_backends[HOME]["aws"], iam.iam_backends[OTHER]["aws"]
kms_key = kms_backends[OTHER][REGION].create_key("", "ENCRYPT_DECRYPT", "SYMMETRIC_DEFAULT", "", None)
created_at, deleted_keys, uses, promotions = {}, {}, {}, {}


def read_policies(guides):
    """Returns the statements of the guides by the name of their policy."""
    names = {"ACCOUNT": OTHER, "REGION": REGION, "BUCKET": "archive", "KEY-ID": kms_key.id, "EXTERNAL-ID": EXTERNAL_ID}
    names["CALLER"] = f"arn:aws:iam::{HOME}:user/node"

    def blocks(page):
        text = re.sub("|".join(names), lambda found: names[found[0]], (guides / page).read_text())
        return [json.loads(block) for block in re.findall(r"```json\n(.*?)```", text, re.DOTALL)]

    policies = {policy["Statement"][0]["Sid"]: policy["Statement"] for policy in blocks("aws.md")}
    usage, break_glass = blocks("aws-iam.md")
    return {**policies, "BreakGlass": [*usage, break_glass]}


policies = read_policies(Path(sys.argv.pop(1)))


def as_list(value):
    return value if isinstance(value, list) else [value]


def describe_call(request, moto_resource):
    """Returns the action and its resource, which moto leaves out for most services."""
    action = S3_ACTIONS.get(request._action, request._action)
    service = action.split(":")[0]
    if service == "s3":
        return action, moto_resource
    if service in ("iam", "sts"):
        fields = {name: as_list(value)[0] for name, value in request._data.items()}
        key = other.access_keys.get(fields.get("AccessKeyId"))
        user = fields.get("UserName") or (key.user_name if key else "deploy")
        name = f"group/{fields['GroupName']}" if "GroupName" in fields else f"user/{user}"
        return action, fields.get("RoleArn") or fields.get("Arn") or f"arn:aws:iam::{OTHER}:{name}"
    fields = json.loads(request._body or "{}")
    if service == "kms":
        return action, kms_key.arn
    name = fields.get("SecretId") or fields.get("Name")
    prefix = "secret:" if service == "secretsmanager" else "parameter"
    return action, f"arn:aws:{service}:{request._region}:{OTHER}:{prefix}{name}" if name else "*"


def check_action(request, moto_resource):
    caller = request._access_key.arn
    action, resource = describe_call(request, moto_resource)
    if action == "sts:GetCallerIdentity" or caller.endswith(("user/deploy", "user/tester")):
        return
    role = re.search(r"assumed-role/revolve-(\w+)/", caller)
    name = role[1] if role else "Assume"
    is_allowed = any(
        any(fnmatch.fnmatchcase(action, pattern) for pattern in as_list(statement["Action"]))
        and any(fnmatch.fnmatchcase(resource, pattern) for pattern in as_list(statement["Resource"]))
        for statement in policies[name]
    )
    if action == "sts:AssumeRole":
        [trust] = policies["Trust"]
        external_id = as_list(request._data.get("ExternalId"))[0]
        is_allowed &= caller == trust["Principal"]["AWS"]
        is_allowed &= external_id == trust["Condition"]["StringEquals"]["sts:ExternalId"]
    with Path("calls").open("a") as calls:
        calls.write(f"{'allowed' if is_allowed else 'denied'} {name} {action} {resource}\n")
    if not is_allowed:
        request._raise_access_denied()


access_control.IAMRequestBase.check_action_permitted = check_action


def wrap(owner, name):
    """Replaces a function with one that gets the original as its first argument."""

    def replace(function):
        original = getattr(owner, name)
        setattr(owner, name, lambda *args, **named: function(original, *args, **named))

    return replace


@wrap(exceptions._RESTError, "__init__")
def format_error(original, error, *args, **named):
    original(error, *args, **named)
    error.description = error.description.replace("<Errors>", "").replace("</Errors>", "")


@wrap(sts.AssumedRole, "__init__")
def shorten_session(original, session, *args, **named):
    original(session, *args, **named)
    session.expiration = utcnow() + datetime.timedelta(seconds=SESSION_SECONDS)


class DeletedKey:
    def __init__(self, key):
        self.arn = f"arn:aws:iam::{OTHER}:user/{key.user_name}"
        self.create_credentials = lambda: access_control.Credentials(key.access_key_id, key.secret_access_key)


def is_unsettled(since):
    """Whether a request reaches a server that does not know of a change yet."""
    return random.random() > (time.time() - since) / PROPAGATION_SECONDS


@wrap(access_control, "create_access_key")
def authenticate(original, account_id, partition, access_key_id, headers):
    session = sts.sts_backends[OTHER]["aws"].get_assumed_role_from_access_key(access_key_id)
    if session and session.expiration < utcnow():
        raise access_control.CreateAccessKeyFailure("InvalidToken")
    if is_unsettled(created_at.get(access_key_id, 0)):
        raise access_control.CreateAccessKeyFailure("InvalidId")
    key, deleted_at = deleted_keys.get(access_key_id, (None, 0))
    if is_unsettled(deleted_at):
        return DeletedKey(key)
    recorded = uses.setdefault(access_key_id, [0])
    if time.time() - recorded[-1] > USE_GRANULARITY_SECONDS:
        recorded.append(time.time())
    return original(account_id, partition, access_key_id, headers)


@wrap(iam.IAMBackend, "create_access_key")
def create_key(original, backend, *args, **named):
    key = original(backend, *args, **named)
    created_at[key.access_key_id] = time.time()
    return key


@wrap(iam.IAMBackend, "delete_access_key")
def delete_key(original, backend, access_key_id, *args, **named):
    deleted_keys[access_key_id] = (backend.access_keys[access_key_id], time.time())
    return original(backend, access_key_id, *args, **named)


@wrap(iam.IAMBackend, "get_access_key_last_used")
def report_use(original, backend, access_key_id):
    reported = max(at for at in uses.get(access_key_id, [0]) if at < time.time() - USE_REPORT_SECONDS)
    if reported and time.time() - reported > QUIET_KEY_SECONDS:
        reported -= 15 * 60 - QUIET_KEY_SECONDS
    at = datetime.datetime.fromtimestamp(reported, datetime.UTC).replace(tzinfo=None)
    last_used = iam.AccessKeyLastUsed(timestamp=at, service="s3", region=REGION) if reported else None
    return {**original(backend, access_key_id), "last_used": last_used}


def replica_state(secret):
    """Returns the status of the replica, and the version that it still serves. The file `replica-fails` stops it."""
    history = promotions.get(secret.name, [])
    if Path("replica-fails").exists():
        failed_at = Path("replica-fails").stat().st_mtime
        return "Failed", next((version for at, version in history if at > failed_at), None)
    stale = next((version for at, version in history if at > time.time() - REPLICATION_SECONDS), None)
    return "InProgress" if stale else "InSync", stale


@wrap(secrets.SecretsManagerBackend, "update_secret_version_stage")
def move_label(original, backend, secret_id, version_stage, remove_from_version_id, move_to_version_id):
    secret = backend.secrets[secret_id]
    if remove_from_version_id and remove_from_version_id not in secret.versions:
        # The request is rejected, and has no effect.
        return original(backend, secret_id, version_stage, remove_from_version_id, move_to_version_id)
    if secret.replicas and replica_state(secret)[0] == "InProgress":
        # Users report that a second move during a replication makes it stick.
        Path("replica-fails").touch()
    if version_stage == "AWSCURRENT":
        promotions.setdefault(secret.name, []).append((time.time(), remove_from_version_id))
    return original(backend, secret_id, version_stage, remove_from_version_id, move_to_version_id)


@wrap(secrets.FakeSecret, "to_dict")
def describe_secret(original, secret):
    for replica in secret.replicas:
        replica.config["Status"] = replica_state(secret)[0]
    return original(secret)


@wrap(secrets.SecretsManagerBackend, "get_secret_value")
def read_secret(original, backend, secret_id, version_id, version_stage):
    is_replica = backend.region_name == REPLICA_REGION
    stale = is_replica and replica_state(backend.secrets[secret_id])[1]
    return original(backend, secret_id, stale, None) if stale else original(backend, secret_id, version_id, version_stage)


def create_user(backend, name):
    backend.create_user(REGION, name)
    key = backend.create_access_key(user_name=name)
    created_at.clear()
    return [key.access_key_id, key.secret_access_key]


other.create_group("database-admins")
s3_backends[OTHER]["aws"].create_bucket("archive", REGION)
setup = {name: create_user(backend, name) for name, backend in [("node", home), ("deploy", other), ("tester", other)]}
Path("setup.json").write_text(json.dumps({**setup, "kms_key": kms_key.arn, "policies": policies}))
settings.INITIAL_NO_AUTH_ACTION_COUNT = 0
main()
