"""A mounted dashboard or HTTP API serves only the requests that the program allows."""

from contextlib import asynccontextmanager

import httpx
import pytest
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.routing import Mount

import flowactor as fa
from tests.cluster.harness import cluster

refunds: list[int] = []


@fa.step
async def refund(cents: int) -> None:
    refunds.append(cents)


APP = fa.App([refund])
MOUNTS = {
    "/": fa.web.asgi,
    "/openapi.json": lambda client, **options: fa.web.api(client, APP, **options),
}
each_mount = pytest.mark.parametrize("path", MOUNTS, ids=["dashboard", "api"])


@asynccontextmanager
async def client_of_node(folder):
    async with cluster(folder, APP, 1) as group:
        yield group.client(1)


def visitor_of(mounted):
    service = Starlette(routes=[Mount("/flows", mounted)])
    transport = httpx.ASGITransport(service)
    return httpx.AsyncClient(transport=transport, base_url="http://shop.test/flows")


def is_staff(request):
    return request.headers.get("x-user") == "staff"


async def is_staff_later(request):
    return is_staff(request) or None


@each_mount
@pytest.mark.parametrize("options", [{}, {"allow": True}, {"allow": "staff"}])
async def test_a_mount_must_say_who_may_use_it(autojump_clock, tmp_path, path, options):
    """The program fails when it mounts, and the error has the line to write."""
    async with client_of_node(tmp_path) as client:
        with pytest.raises(fa.ConfigurationError, match=r"write fa\.web\.\w+\(.*allow=is_staff\)"):
            MOUNTS[path](client, **options)


@each_mount
@pytest.mark.parametrize("allow", [is_staff, is_staff_later])
async def test_only_allowed_requests_are_served(autojump_clock, tmp_path, path, allow):
    """A plain or an async function decides about every request, even for an unknown path."""
    async with (
        client_of_node(tmp_path) as client,
        visitor_of(MOUNTS[path](client, allow=allow)) as http,
    ):
        assert (await http.get(path, headers={"x-user": "staff"})).status_code == 200
        assert (await http.get(path)).status_code == 403
        assert (await http.get("/missing")).status_code == 403


async def test_a_refused_caller_starts_no_run(autojump_clock, tmp_path):
    """The refusal is an error object of the API, and only the allowed request has an effect."""
    refunds.clear()
    start = "/workflows/refund/start?id=r"
    async with (
        client_of_node(tmp_path) as client,
        visitor_of(fa.web.api(client, APP, allow=is_staff)) as http,
    ):
        assert (await http.post(start, json={"cents": 9000})).json()["type"] == "Forbidden"
        await http.post(start, json={"cents": 5}, headers={"x-user": "staff"})
        await client.get_handle("r").result()
    assert refunds == [5]


@each_mount
async def test_the_service_answers_an_exception_of_the_function(autojump_clock, tmp_path, path):
    """The function can send a visitor to the service's login page."""

    def to_login(_):
        raise HTTPException(303, headers={"location": "/login"})

    async with (
        client_of_node(tmp_path) as client,
        visitor_of(MOUNTS[path](client, allow=to_login)) as http,
    ):
        assert (await http.get(path)).headers["location"] == "/login"


@each_mount
async def test_a_truthy_object_lets_nobody_in(autojump_clock, tmp_path, path):
    """A function that returns the user, who may be anonymous, is an error."""
    async with (
        client_of_node(tmp_path) as client,
        visitor_of(MOUNTS[path](client, allow=lambda _: "anonymous")) as http,
    ):
        with pytest.raises(fa.ConfigurationError, match="must return True or False"):
            await http.get(path)
