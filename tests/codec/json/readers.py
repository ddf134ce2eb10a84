"""The two ways in which JSON becomes a value."""

import json
from typing import Any

from flowactor.codec.json.api import from_api_json
from flowactor.codec.payloads.api import decode_arguments, payload_from_json


def from_command_line(value: Any, hint: Any) -> Any:
    data = payload_from_json(json.dumps([value]), {"value": hint}, "call")
    return decode_arguments(data, {"value": hint}, 1, "call")[0]


def from_http(value: Any, hint: Any) -> Any:
    return from_api_json(value, hint, "call")
