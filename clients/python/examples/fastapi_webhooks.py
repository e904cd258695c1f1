"""Receives webhooks with FastAPI: uvicorn fastapi_webhooks:app."""

import os

from fastapi import FastAPI, Request, Response

from revolve_client import Update, Webhooks

app = FastAPI()
webhooks = Webhooks(os.environ["REVOLVE_WEBHOOK_SECRET"])


async def enforce(update: Update) -> None:
    """Replace this with your own logic."""
    print(update)


@app.post("/revolve")
async def receive(request: Request) -> Response:
    """Respond with 401 unless the cluster signed the request. Otherwise, report whether `enforce` succeeded."""
    response = await webhooks.answer_async(request.headers, await request.body(), enforce)
    return Response(response.body, response.status, response.headers)
