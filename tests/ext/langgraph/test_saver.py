"""``Saver`` against a real node."""

import asyncio
from random import Random

import pytest
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.conformance.capabilities import BASE_CAPABILITIES

import flowactor as fa
from flowactor.ext.langgraph import GraphThread, Saver
from flowactor.testing import step_attempt


def with_saver(address, test):
    async def main():
        async with fa.connect(address) as client:
            return await test(Saver(client))

    return asyncio.run(main())


def thread(name):
    return {"configurable": {"thread_id": name, "checkpoint_ns": ""}}


def put(saver, config, versions=(), **values):
    new = dict.fromkeys(values, saver.get_next_version(None, None))
    checkpoint = empty_checkpoint()
    checkpoint |= {"channel_values": values, "channel_versions": dict(versions) | new}
    return saver.aput(config, checkpoint, {}, new)


def test_the_conformance_suite_passes(address):
    """All of LangGraph's tests for the required capabilities run and pass."""

    async def conform(saver):
        @checkpointer_test(name="flowactor")
        async def factory():
            yield saver

        return (await validate(factory)).results

    results = with_saver(address, conform)
    required = [results[capability.value] for capability in BASE_CAPABILITIES]
    assert [failure for result in required for failure in result.failures] == []
    assert all(result.tests_passed for result in required)


def test_a_state_may_be_larger_than_one_write(address):
    """Channels that together exceed 4 MiB can be read, and one write that large fails for good."""
    large = b"x" * 2_200_000

    async def test(saver):
        config = await put(saver, thread("large"), first=large)
        versions = (await saver.aget(config))["channel_versions"]
        await put(saver, config, versions, second=large)
        values = (await saver.aget(thread("large")))["channel_values"]
        assert values == {"first": large, "second": large}
        with pytest.raises(fa.NonRetryableError, match="state of thread 'large' cannot be stored"):
            await put(saver, config, first=large * 2)

    with_saver(address, test)


def test_branches_keep_their_own_values(address):
    """Two children of one checkpoint give the same channel different versions."""

    async def test(saver):
        root = await put(saver, thread("branches"))
        branches = [await put(saver, root, side=side) for side in ("left", "right")]
        return [(await saver.aget(branch))["channel_values"]["side"] for branch in branches]

    assert with_saver(address, test) == ["left", "right"]


def test_an_earlier_attempt_cannot_write_once_a_later_one_has_read(address):
    """An attempt that has timed out but is still running does not change the thread."""

    async def test(saver):
        with step_attempt(attempt=1):
            config = await put(saver, thread("fenced"), value=1)
        with step_attempt(attempt=2):
            await saver.aget(config)
        with step_attempt(attempt=1):
            with pytest.raises(fa.UpdateFailed, match="attempt 2 of this step has taken over"):
                await put(saver, config, value=2)
            with pytest.raises(fa.UpdateFailed):
                await saver.aput_writes(config, [("value", 2)], "task")
        return (await saver.aget(thread("fenced")))["channel_values"]

    assert with_saver(address, test) == {"value": 1}


def test_what_is_not_supported_says_so():
    """Sync methods, a missing client and a missing thread id each get an explanation."""
    with pytest.raises(fa.NonRetryableError, match="async only"):
        Saver().get_tuple(thread("a"))
    with pytest.raises(fa.WorkflowMisuse, match=r"use Saver\(client\)"):
        asyncio.run(Saver().aget_tuple(thread("a")))
    with pytest.raises(fa.InvalidInput, match="one thread at a time"):
        asyncio.run(anext(Saver().alist(None)))


def test_a_growing_channel_is_stored_and_sent_as_deltas(address):
    """Each version of a list takes little room in the actor, and all of them come back whole."""
    lines = [Random(number).randbytes(2000) for number in range(30)]

    async def test(saver):
        config, configs = thread("growing"), []
        for count in range(1, 31):
            config = await put(saver, config, chat=lines[:count])
            configs.append(config)
        await saver.aput_writes(config, [("chat", [*lines, b"more"])], "task")
        reader = Saver(saver._client)
        for count, each in enumerate(configs, 1):
            assert (await reader.aget(each))["channel_values"] == {"chat": lines[:count]}
        found = await reader.aget_tuple(config)
        assert found.pending_writes == [("task", "chat", [*lines, b"more"])]
        history = await saver._client.get_handle("GraphThread/growing").history()
        assert sum(len(event.payload) for event in history) < 4 * 30 * 2000
        version = found.checkpoint["channel_versions"]["chat"]
        key = ("", "chat", version, "", 0)
        assert await saver._actor("growing").query(GraphThread.is_delta, key)

        await reader.adelete_thread("growing")  # the first saver still has the latest value
        await put(saver, thread("growing"), chat=[*lines, b"again"])
        assert (await reader.aget(thread("growing")))["channel_values"]["chat"][-1] == b"again"

    with_saver(address, test)


def test_a_value_cannot_grow_past_the_limit(address):
    """A small delta does not store a value that would be too large to read."""
    large = Random(1).randbytes(4_100_000)

    async def test(saver):
        config = await put(saver, thread("limit"), chat=large)
        config = await put(saver, config, chat=large + b"x")
        with pytest.raises(fa.NonRetryableError, match="cannot be stored"):
            await put(saver, config, chat=large + bytes(100_000))
        assert (await saver.aget(config))["channel_values"] == {"chat": large + b"x"}

    with_saver(address, test)
