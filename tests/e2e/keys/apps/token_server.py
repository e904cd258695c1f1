"""Adds the test's routes to the guide's PyJWT service."""

from tokens import app, authenticate, sign


@app.post("/issue")
def issue():
    return f"Authorization: Bearer {sign('ada')}\r\n"


@app.post("/verify")
def verify():
    return authenticate()["sub"]
