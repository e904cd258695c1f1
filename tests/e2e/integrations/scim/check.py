"""Runs scim2-tester against the URL in the argument, with the token in SCIM_TOKEN. Fails unless every check succeeds."""

import os
import sys

from httpx2 import Client
from scim2_client.engines.httpx2 import SyncSCIMClient
from scim2_tester import Status, check_server

headers = {"Authorization": f"Bearer {os.environ['SCIM_TOKEN']}"}
with Client(base_url=sys.argv[1], headers=headers, timeout=60, trust_env=False) as client:
    results = check_server(SyncSCIMClient(client), seed=1)
for result in results:
    print(result.status.name, result.title, result.reason)
sys.exit(any(result.status != Status.SUCCESS for result in results))
