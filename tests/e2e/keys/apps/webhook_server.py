"""Adds the test's routes to the guide's webhook sender and receiver."""

import uuid

from webhooks import app, signed_headers, verified_event


@app.post("/issue")
def issue():
    return "".join(f"{name}: {value}\r\n" for name, value in signed_headers(uuid.uuid4().hex, "{}").items())


@app.post("/verify")
def verify():
    return verified_event()
