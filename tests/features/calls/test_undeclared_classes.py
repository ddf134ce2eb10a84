"""A node checks every value of a caller before a run reads it."""

import json
from typing import Any

import cbor2
import pytest

import flowactor as fa
from flowactor.client.calls import typed as typed_calls
from flowactor.cluster.api.access import Access
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads import declared_classes
from flowactor.identity import DEBOUNCE_TYPE
from flowactor.machine.failures import Failure
from flowactor.security import Account, Role
from tests.codec.undeclared import RAN, Computes, NewError, PostInit, name_of

FORGED = cbor2.CBORTag(27, (name_of(PostInit), {"x": 1}))


@fa.workflow
class Untyped:
    def __init__(self) -> None:
        self.token = ""

    async def run(self, order=None):
        answer = fa.promise(object)
        self.token = answer.token
        return (await answer).double + order.double

    @fa.query
    def find(self, _where=None):
        return self.token

    @fa.signal
    def note(self, _what=None):
        pass

    @fa.update
    def change(self, _what=None):
        pass


@pytest.fixture
def flowactor_app():
    return fa.App([Untyped])


@pytest.fixture(autouse=True)
def clients_in_another_process(monkeypatch):
    """The node does not learn which classes its clients send."""
    declared_classes._SENT.clear()
    monkeypatch.setattr("flowactor.codec.payloads.encoder.note_sent", lambda _: None)


@pytest.mark.simulated(nodes=1)
async def test_readers_and_promises_run_no_code_of_an_undeclared_class(
    simulated_cluster, monkeypatch
):
    """Forged values are refused on these paths, and the run then ends with ordinary objects."""
    client = simulated_cluster.client
    run = await client.start(Untyped.run, Computes(1))
    token = await run.query(Untyped.find)
    RAN.clear()
    text = json.dumps({"$type": name_of(PostInit), "x": 1})
    failure = Failure(name_of(NewError), "no")

    async def refused(request: Any) -> None:
        with pytest.raises(fa.InvalidInput, match="does not declare"):
            await request

    await refused(run.query_json("find", f"[{text}]"))
    await refused(client.resolve_json(token, text))
    with monkeypatch.context() as patch:
        reader = Access(Account("bob", Role.READER), client._sender._channel.request, print)
        patch.setattr(client._sender, "_channel", reader)
        patch.setattr(client._sender, "_direct", None)
        await refused(client.call_json("Untyped", f"[{text}]"))
    with monkeypatch.context() as forging:
        forging.setattr(payloads, "for_request", lambda *_: cbor2.dumps([FORGED]))
        forging.setattr(typed_calls, "rejection", lambda _: failure)
        await refused(run.query(Untyped.find))
        await refused(client.resolve(token))
        await refused(client.reject(token, ValueError()))
    assert not RAN
    await client.resolve(token, Computes(20))
    assert await run.result() == 42


@pytest.mark.simulated(nodes=1)
async def test_an_operator_may_send_an_undeclared_class(simulated_cluster):
    """Starts, signals and updates run its constructor, and a query still refuses it afterwards."""
    client = simulated_cluster.client
    text = json.dumps([{"$type": name_of(PostInit), "x": 1}])
    await client.start_json("Untyped", text, id="a")
    run = client.get_handle("a")
    await run.signal_json("note", text)
    await run.update_json("change", text)
    start = await client.call_json("Untyped", text)
    await client.get_actor(DEBOUNCE_TYPE, "Untyped/b").update("call", start.to_bytes(), 60.0, None)
    with pytest.raises(fa.InvalidInput, match="does not declare"):
        await run.query_json("find", text)
