"""Counts brokers and creates ACLs through kafka-python."""

import json
import os
import sys

from kafka.admin import ACL, ACLOperation, ACLPermissionType, KafkaAdminClient, ResourcePattern, ResourceType
from kafka.errors import KafkaError

client = KafkaAdminClient(security_protocol="SASL_PLAINTEXT", **json.loads(os.environ["CLIENT_SETTINGS"]))


def allow(user: str, operation: str, resource_type: str, name: str) -> None:
    resource = ResourcePattern(ResourceType[resource_type], name)
    acl = ACL(f"User:{user}", "*", ACLOperation[operation], ACLPermissionType.ALLOW, resource)
    if failed := client.create_acls([acl])["failed"]:
        raise KafkaError(failed)


def count_brokers() -> int:
    return sum(not broker.get("is_fenced") for broker in client.describe_cluster()["brokers"])


for line in sys.stdin:
    verb, *arguments = json.loads(line)
    try:
        print(json.dumps({"result": {"allow": allow, "count_brokers": count_brokers}[verb](*arguments)}))
    except KafkaError as error:
        print(json.dumps({"error": repr(error)}))
