"""Scripted responses that replace a cluster in unit tests."""

import json
from collections.abc import Mapping
from typing import Any

from revolve_client import RevolveError
from revolve_client._steps import BlockingCall, Request, Response, Steps

NODES = ["https://node-1:7800", "https://node-2:7800"]


class Script:
    """Returns scripted responses, and records the requests."""

    def __init__(self, *responses: Response | RevolveError) -> None:
        self.requests: list[Request] = []
        self._responses = list(responses)

    def run[T](self, steps: Steps[T]) -> T:
        step_result: object = None
        while True:
            try:
                step = steps.send(step_result)
            except StopIteration as stop:
                result: T = stop.value
                return result
            if isinstance(step, BlockingCall):
                step_result = step.function()
            else:
                self.requests.append(step)
                step_result = self._responses.pop(0)


def json_response(status: int, document: Mapping[str, Any]) -> Response:
    return Response(status, json.dumps(document).encode())
