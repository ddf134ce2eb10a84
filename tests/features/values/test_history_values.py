"""The values of a history have the types that the workflow's hints give them."""

import datetime as dt
from dataclasses import dataclass

import pytest

import flowactor as fa
from flowactor.workflow import definition


@dataclass
class Parcel:
    due: dt.date


PARCEL = Parcel(due=dt.date(2027, 1, 2))
UNTYPED = {"due": "2027-01-02"}


@fa.step
def weigh(parcel: Parcel) -> Parcel:
    return parcel


@fa.workflow
async def wrap_parcel(parcel: Parcel) -> Parcel:
    return parcel


@fa.workflow
class SendParcel:
    def __init__(self) -> None:
        self.is_released = False

    async def run(self, parcel: Parcel) -> Parcel:
        await fa.wait_condition(lambda: self.is_released)
        await weigh(parcel)
        await weigh.options(start_to_close=5)(parcel)
        await fa.gather(weigh(parcel), weigh(parcel))
        return await fa.execute_child(wrap_parcel, parcel)

    @fa.signal
    def release(self, parcel: Parcel) -> None:
        self.is_released = True

    @fa.update
    async def relabel(self, parcel: Parcel) -> Parcel:
        return await weigh(parcel)


@fa.actor
class ParcelShelf:
    @fa.update
    def put(self, parcel: Parcel) -> Parcel:
        return parcel


@pytest.fixture
def flowactor_app():
    return fa.App([SendParcel, wrap_parcel, ParcelShelf])


async def finished_run(client):
    handle = await client.start(SendParcel.run, PARCEL, id="parcel")
    await handle.update(SendParcel.relabel, PARCEL)
    await handle.signal(SendParcel.release, PARCEL)
    await handle.result()
    return client.get_handle("parcel")


@pytest.mark.long
async def test_arguments_and_results_have_their_types(simulated_cluster):
    """This holds for a handle without types, for a stream, and for the newest events alone."""
    handle = await finished_run(simulated_cluster.client)
    events = await handle.history()
    assert [(event.kind, event.value) for event in events if event.payload] == [
        ("input", [PARCEL]),
        ("update_received", [PARCEL]),
        ("step_scheduled", [PARCEL]),
        ("step_completed", PARCEL),
        ("update_completed", PARCEL),
        ("signal_received", [PARCEL]),
        *[("step_scheduled", [PARCEL]), ("step_completed", PARCEL)] * 2,
        *[("step_scheduled", [PARCEL])] * 2,
        *[("step_completed", PARCEL)] * 2,
        ("child_requested", [PARCEL]),
        ("child_ended", PARCEL),
        ("completed", PARCEL),
    ]
    assert [event.value async for event in handle.events()][-1] == PARCEL
    (last,) = await handle.history(1)
    assert (last, last.value) == (events[-1], PARCEL)


@pytest.mark.long
async def test_the_history_of_an_actor_has_types(simulated_cluster):
    """An actor's handlers give the types."""
    await simulated_cluster.client.get_actor(ParcelShelf, "a").update(ParcelShelf.put, PARCEL)
    events = await simulated_cluster.client.get_handle("ParcelShelf/a").history()
    assert [event.value for event in events if event.kind == "update_completed"] == [PARCEL]


@pytest.mark.long
async def test_values_stay_readable_without_matching_code(simulated_cluster, monkeypatch):
    """The workflow is not imported, has other hints by now, or its name is ambiguous."""
    handle = await finished_run(simulated_cluster.client)
    monkeypatch.setattr(definition, "_IMPORTED", {})
    assert (await handle.history())[-1].value == UNTYPED

    @fa.workflow(name="SendParcel")
    async def changed() -> int: ...

    assert (await handle.history())[-1].value == UNTYPED

    @fa.workflow(name="SendParcel")
    async def namesake() -> Parcel: ...

    assert (await handle.history())[-1].value == UNTYPED
