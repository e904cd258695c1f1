import os
from pathlib import Path

from work import work

# Each worker reads the file once, so only a reload brings the new login.
URL = Path(os.environ["DATABASE_URL_FILE"]).read_text()


def application(_environ, start_response):
    body = f"ok {work(URL)}".encode()
    start_response("200 OK", [])
    return [body]
