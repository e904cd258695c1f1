"""The driver that clients/scenarios/README.md describes."""

import json
import logging
import sys
from contextlib import ExitStack
from typing import Any

from revolve_client import Client, FilePlace, RevolveError, Snapshot, Update, Webhooks

logging.basicConfig(level=logging.DEBUG)
logger = logging.getLogger("driver")
client, leases = Client(), ExitStack()


def _describe(update: Update) -> dict[str, object]:
    if isinstance(update, Snapshot):
        return {"kind": "snapshot", "revision": update.revision}
    return {"kind": update.kind, "revision": update.revision, "credential": update.credential}


def _handle(update: Update) -> None:
    print(json.dumps(_describe(update)), flush=True)
    if json.loads(sys.stdin.readline() or sys.exit())["op"] == "reject":
        raise ValueError("rejected by the scenario\r\non purpose")


def _execute(request: dict[str, Any]) -> dict[str, object]:
    match request["op"]:
        case "read":
            secret = client.secret(request["credential"])
            logger.info("%r %r", client, secret)
            return {"username": secret.username, "password": secret.password, "version": secret.version}
        case "lease":
            lease = leases.enter_context(client.lease(request["target"], request["role"], task=request["task"]))
            logger.info("%r", lease)
            return {"id": lease.id, "username": lease.username, "password": lease.password}
        case "release":
            leases.close()
        case "verify":
            webhooks = Webhooks(request["secret"])
            logger.info("%r", webhooks)
            return _describe(webhooks.verify(request["headers"], request["body"].encode()))
        case "follow":
            client.handle(_handle, place=FilePlace(request["place"]), instance=request["instance"])
    return {}


for line in sys.stdin:
    try:
        response = _execute(json.loads(line))
    except RevolveError as error:
        logger.exception("the request failed")
        response = {"error": error.code}
    print(json.dumps(response), flush=True)
