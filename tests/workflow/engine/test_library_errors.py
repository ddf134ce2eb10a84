"""Errors of common libraries come back as what they were."""

import io
import threading
from decimal import Decimal

import httpx
import pydantic
import pytest
from pydantic_core import PydanticCustomError

from flowactor.codec import records
from flowactor.levels import LIBRARY_ERRORS
from flowactor.limits import FAILURE_BYTES_MAX, LEVEL
from flowactor.workflow import decode_failure, encode_failure

URL = "http://127.0.0.1/orders"


def stored(error, level=LEVEL):
    data = records.encode(encode_failure(error, level=level))
    assert len(data) < 1.1 * FAILURE_BYTES_MAX
    assert b"secret" not in data
    return decode_failure(records.decode(data))


class Order(pydantic.BaseModel):
    cents: list[int] = []
    price: Decimal = pydantic.Field(Decimal(1), gt=0)
    name: str = ""

    @pydantic.field_validator("name")
    @classmethod
    def check(cls, name):
        if name == "own":
            raise PydanticCustomError("taken", "{name} is taken", {"name": name})
        raise ValueError("no such name")


class Login(pydantic.BaseModel, hide_input_in_errors=True):
    pin: int


def refusal(model, **fields):
    with pytest.raises(pydantic.ValidationError) as caught:
        model(**fields)
    return caught.value


@pytest.mark.parametrize(
    "fields", [{"cents": [1, "many"], "price": -1}, {"name": "own"}, {"name": "other"}]
)
def test_a_validation_error_keeps_its_entries(fields):
    """It has the same message and entries, also after it was stored twice."""
    error = refusal(Order, **fields)
    back = stored(stored(error))
    assert (type(back), str(back), back.json()) == (type(error), str(error), error.json())


def test_a_validation_error_with_awkward_inputs():
    """Inputs that are hidden, too many or not data do not cost the error its type."""
    assert stored(refusal(Login, pin="secret")).errors()[0]["loc"] == ("pin",)
    assert stored(refusal(Order, cents=[threading.Lock()])).errors()[0]["type"] == "int_type"
    assert stored(refusal(Order, cents=["x" * 2000] * 3000)).errors()[1]["loc"] == ("cents", 1)


def test_errors_of_httpx_keep_the_response_and_drop_credentials():
    """The status, headers and a small body are stored. Reading a large body says why it fails."""
    request = httpx.Request("POST", URL, headers={"Authorization": "secret"}, content="secret")
    headers = {"Retry-After": "3", "Set-Cookie": "secret"}
    response = httpx.Response(429, request=request, headers=headers, json={"code": 7})
    back = stored(stored(httpx.HTTPStatusError("slow", request=request, response=response)))
    assert (back.response.status_code, back.response.json()) == (429, {"code": 7})
    assert (back.response.headers["retry-after"], back.request.method) == ("3", "POST")
    assert stored(httpx.ConnectError("down", request=request)).request.url == URL
    response = httpx.Response(500, request=request, content=bytes(100_000))
    back = stored(httpx.HTTPStatusError("large", request=request, response=response))
    assert back.response.is_server_error
    with pytest.raises(AttributeError, match="body was not stored"):
        back.response.text  # noqa: B018


def test_errors_of_requests_keep_the_response():
    """``HTTPError`` is an ``OSError``, and its response is false."""
    requests = pytest.importorskip("requests")
    response = requests.Response()
    response.status_code, response.url, response.raw = 404, URL, io.BytesIO(b'{"code": 7}')
    response.request = requests.Request("GET", URL, auth=("ann", "secret")).prepare()
    assert response.content
    with pytest.raises(requests.HTTPError) as caught:
        response.raise_for_status()
    back = stored(caught.value)
    assert (type(back), str(back)) == (requests.HTTPError, str(caught.value))
    assert (back.response.status_code, back.response.json()) == (404, {"code": 7})
    assert back.request.url == back.response.url == URL


class Busy(Exception):
    def __init__(self, lock):
        self.lock, self.code = lock, 7

    def __str__(self):
        return f"{self.lock} is held"


def test_an_attribute_that_was_not_stored_says_so():
    """Using it raises an error. The others are unaffected, and the error can still be printed."""
    back = stored(stored(Busy(threading.Lock())))
    assert back.code == 7
    assert str(back) == "<unlocked _thread.lock object> is held"
    for use in (lambda lock: lock.locked(), bool, len, lambda lock: lock[0]):
        with pytest.raises(AttributeError, match=r"Busy\.lock was not stored"):
            use(back.lock)
    assert isinstance(stored(Busy(threading.Lock()), LIBRARY_ERRORS - 1).lock, str)
