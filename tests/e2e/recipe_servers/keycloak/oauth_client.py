"""Requests tokens from the URL in its argument, with the login that an agent writes to `login.json`.

It prints `ok VERSION` or `failed VERSION ERROR` for each request, and never retries one.
"""

import json
import sys
import time
from pathlib import Path

from oauthlib.oauth2 import BackendApplicationClient, OAuth2Error
from requests_oauthlib import OAuth2Session

REQUEST_INTERVAL_SECONDS = 0.05
# It keeps using a secret after the next one has arrived, so it fails unless the two overlap.
LATE_REQUESTS = 10


def request_token(login: dict[str, str]) -> None:
    """Request one token. An error that is not a response of the server ends the program."""
    with OAuth2Session(client=BackendApplicationClient(login["username"])) as session:
        session.trust_env = False
        try:
            session.fetch_token(sys.argv[1], client_secret=login["password"], timeout=60)
        except OAuth2Error as error:
            print("failed", login["version"], error.error, flush=True)
        else:
            print("ok", login["version"], flush=True)
    time.sleep(REQUEST_INTERVAL_SECONDS)


def main() -> None:
    """Request tokens until the process is killed."""
    file = Path("login.json")
    login = json.loads(file.read_text())
    while True:
        try:
            latest = json.loads(file.read_text())
        except FileNotFoundError:
            # The agent removes a revoked login.
            latest = login
        if latest != login:
            for _ in range(LATE_REQUESTS):
                request_token(login)
        login = latest
        request_token(login)


main()
