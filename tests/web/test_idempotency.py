"""Requests to the HTTP API that are sent twice."""

import datetime as dt
import uuid
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import attrs
import httpx
import pydantic
import pytest

import flowactor as fa
from tests.cluster.harness import cluster


@attrs.define
class Coupon:
    id: uuid.UUID = attrs.field(factory=uuid.uuid4)


class Buyer(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


@dataclass
class Payment:
    cents: int
    buyer: Buyer
    coupon: Coupon
    at: dt.datetime = field(default_factory=dt.datetime.now)


@fa.workflow
class Bill:
    def __init__(self) -> None:
        self.paid = 0

    async def run(self, payment: Payment) -> None:
        await fa.sleep(3600)

    @fa.update
    def pay(self, payment: Payment) -> int:
        self.paid += payment.cents
        return self.paid

    @fa.signal
    def tip(self, payment: Payment) -> None:
        self.paid += payment.cents


@fa.actor
class Purse:
    paid: int = 0

    @fa.update
    def pay(self, payment: Payment) -> int:
        self.paid += payment.cents
        return self.paid

    @fa.signal
    def tip(self, payment: Payment) -> None:
        self.paid += payment.cents


app = fa.App([Bill, Purse])
START = "/workflows/Bill/start"


@asynccontextmanager
async def api(folder):
    """Yields a function that posts a payment with a key, and a client."""
    async with cluster(folder, app, 1) as group:
        transport = httpx.ASGITransport(fa.web.api(group.client(1), app, allow=lambda _: True))
        async with httpx.AsyncClient(transport=transport, base_url="http://shop.test") as http:

            async def post(path, key=None, **fields):
                payment = fields | {"buyer": {}, "coupon": {}, "cents": fields.get("cents", 1)}
                headers = {"Idempotency-Key": key} if key else {}
                return await http.post(path, json={"payment": payment}, headers=headers)

            yield post, group.client(1)


async def test_a_start_is_repeatable_by_its_id_or_its_key(autojump_clock, tmp_path):
    """Defaults that the server fills in do not count, and a key outlasts its run."""
    async with api(tmp_path) as (post, client):
        assert (await post(f"{START}?id=a")).status_code == 201
        assert (await post(f"{START}?id=a")).status_code == 200
        assert (await post(f"{START}?id=a", at="2030-01-01T00:00:00")).status_code == 409
        for path in (START, f"{START}?id=a&if_running=replace"):
            first, again = (await post(path, "k")).json(), await post(path, "k")
            assert first["created"]
            assert (again.status_code, again.json()) == (200, first | {"created": False})
            other = await post(path, "k", cents=2)
            assert (other.status_code, other.json()["type"]) == (422, "AlreadyExists")
            assert (await post(path, "new")).json()["run_id"] != first["run_id"]
            await client.get_handle(first["id"]).terminate()
            await client.get_handle(first["id"]).delete()
            assert (await post(path, "k")).json() == again.json()


@pytest.mark.parametrize("kind", ["workflows/Bill", "actors/Purse"])
async def test_a_key_with_another_body_is_refused(autojump_clock, tmp_path, kind):
    """The same body takes effect once, also with its keys in another order."""
    async with api(tmp_path) as (post, _):
        await post(f"{START}?id=a")
        for path in (f"/{kind}/signals/tip?id=a", f"/{kind}/updates/pay?id=a"):
            assert (await post(path, "k")).status_code == 200
            assert (await post(path, "k", cents=1)).status_code == 200
            assert (await post(path, "k", cents=2)).status_code == 422
        assert (await post(path, "new", cents=0)).json() == {"result": 2}
