"""A Pydantic model has the JSON that FastAPI gives it, and the document says so."""

import datetime as dt
import enum
import json
import re
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, Literal

import httpx
import jsonschema
import pydantic
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from pydantic import BaseModel, ConfigDict, Field, JsonValue
from pydantic.alias_generators import to_camel

import flowactor as fa
from flowactor.codec.json.api import from_api_json, to_api_json
from flowactor.codec.payloads.api import encode_payload
from flowactor.errors import UnencodableValue


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True)


class Plan(enum.Enum):
    FREE = "free"
    PAID = "paid"


class Card(Camel):
    kind: Literal["card"]
    card_number: str

    @pydantic.field_serializer("card_number")
    def mask(self, number: str):
        return f"****{number[-4:]}"


class Bank(Camel):
    kind: Literal["bank"]
    iban: str


class User(Camel):
    user_name: str = Field(min_length=1)
    password: str = Field("", exclude=True)
    plan: Plan = Plan.FREE
    balance: Decimal
    joined_at: dt.datetime
    trial: dt.timedelta
    payment: Annotated[Card | Bank, Field(discriminator="kind")]
    settings: JsonValue = None
    avatar: pydantic.Base64Bytes | None = None
    topics: re.Pattern[str] | None = None
    invited_by: "User | None" = None

    @pydantic.computed_field
    @property
    def display_name(self) -> str:
        return self.user_name.title()


class StoredUser(User):
    salt: str


class Scan(Camel):
    raw_data: bytes
    raw_key: bytes = Field(b"hunter2", exclude=True)


class Login(Camel):
    api_key: pydantic.SecretStr


@dataclass
class Team:
    members: list[User]


users = fa.Stream("users", User)


@fa.workflow
async def sign_up(user: User) -> User:
    users.send(user)
    return StoredUser.model_construct(**vars(user), salt="hunter2")


@fa.workflow
async def log_in(login: Login) -> None:
    pass


@fa.actor
class Desk:
    last: Scan | None = None

    @fa.query
    def team(self, user: User) -> Team:
        return Team([user])

    @fa.query
    def pay(self, payment: Card | Bank) -> Card | Bank:
        return payment

    @fa.update
    def scan(self, scan: Scan) -> Scan:
        self.last = scan
        return scan


app = fa.App([sign_up, log_in, Desk])
BOB = {
    "userName": "bob",
    "password": "hunter2",
    "balance": "12.50",
    "joinedAt": "2030-01-01T00:00:00Z",
    "trial": "P1D",
    "payment": {"kind": "card", "cardNumber": "hunter2-4242"},
}
ANN = BOB | {
    "userName": "ann",
    "plan": "paid",
    "settings": {"$type": "Acme.Settings", "tabs": [1, {"b": None, "a": 0.5}]},
    "avatar": "YWJjZA==",
    "topics": "a+",
    "invitedBy": BOB,
}


@pytest.fixture(scope="module")
def http(tmp_path_factory):
    data, address = tmp_path_factory.mktemp("models"), "127.0.0.1:0"
    config = fa.NodeConfig(data=data, listen=address, bootstrap=True, web=address, api=True)
    with fa.sync.Node(app, config) as node:
        url, params = f"http://{node.web_address}/api", {"id": "a"}
        with httpx.Client(base_url=url, params=params, timeout=40, verify=False) as client:
            yield client


def call(http, path, body=None):
    """Return the answer, after checking it and the request against the document."""
    document = http.get("/openapi.json").json()
    [(method, operation)] = document["paths"][path].items()
    wait = {"wait": 30} if path.endswith("/result") else {}
    response = http.request(method, path, json=body, params=wait)
    assert response.is_success, response.text
    checked = [(operation["responses"][str(response.status_code)], response.json())]
    for part, value in checked + ([(operation["requestBody"], body)] if body else []):
        schema = part["content"]["application/json"]["schema"]
        jsonschema.validate(value, schema | {"components": document["components"]})
    assert "hunter2" not in response.text
    return response.json()


def by_fastapi(user):
    service = FastAPI()

    @service.post("/")
    def echo(user: User) -> User:
        return user

    return TestClient(service).post("/", json=user).json()


def test_a_result_is_what_fastapi_would_answer(http):
    """Excluded fields and those of a subclass are hidden, in streams too."""
    expected = by_fastapi(ANN)
    call(http, "/workflows/sign_up/start", {"user": ANN})
    assert call(http, "/workflows/sign_up/result")["result"] == expected
    named = expected | {"$type": f"{__name__}.User"}
    events = http.get("/stream", params={"name": "users"}).text
    assert json.loads(re.search("data: (.*)", events)[1]) == named


def test_handlers_return_models_inside_other_types(http):
    """Bytes are base64 even if they are not text."""
    team = call(http, "/actors/Desk/queries/team", {"user": BOB})
    assert team == {"result": {"members": [by_fastapi(BOB)]}}
    paid = call(http, "/actors/Desk/queries/pay", {"payment": BOB["payment"]})
    assert paid == {"result": {"kind": "card", "cardNumber": "****4242"}}
    scan = {"rawData": "/w=="}
    assert call(http, "/actors/Desk/updates/scan", {"scan": scan}) == {"result": scan}
    state = http.get("/run", params={"id": "Desk/a"}).json()["variables"]
    assert state == {"last": scan | {"$type": f"{__name__}.Scan"}}


def test_the_document_has_the_fields_of_each_direction(http):
    """A model that is the same in both directions has one schema."""
    schemas = http.get("/openapi.json").json()["components"]["schemas"]
    given, shown = (schemas[name]["properties"] for name in ("User", "User-Output"))
    assert (given.keys() - shown, shown.keys() - given) == ({"password"}, {"displayName"})
    mapping = shown["payment"]["discriminator"]["mapping"]
    assert [name.rpartition("/")[2] for name in mapping.values()] == ["Bank", "Card-Output"]
    assert list(schemas["Scan-Output"]["properties"]) == ["rawData"]


def test_a_secret_is_refused_without_being_repeated(http):
    """It would be stored in the history."""
    sent = http.post("/workflows/log_in/start", json={"login": {"apiKey": "hunter2"}})
    assert sent.status_code == 400
    assert "name of the secret" in sent.text
    assert "hunter2" not in sent.text


class Rename(BaseModel):
    name: str = ""


class Move(BaseModel):
    folder: str = ""


def test_a_union_chooses_the_model_that_has_the_given_fields():
    """The first model fits too, but would drop the input."""
    assert from_api_json({"folder": "a"}, Rename | Move, "value") == Move(folder="a")


def test_a_model_that_cannot_be_read_shows_no_fields():
    """Without its class, nobody knows which of them are excluded."""
    data = encode_payload(Scan(raw_data=b""), Any, "value").replace(b"Scan", b"Gone")
    assert to_api_json(data).keys() == {"$type", "$error"}
    data = encode_payload(Scan(raw_data=b""), Any, "value").replace(b"raw_data", b"old_data")
    with pytest.raises(UnencodableValue, match="'raw_data' is missing"):
        to_api_json(data, Scan)
