"""Values, errors and names of any size are accepted, or refused with a typed error."""

from contextlib import asynccontextmanager

import attrs
import pytest
import trio

import flowactor as fa
from flowactor.codec import encode_payload
from flowactor.codec.payloads import input_shape
from flowactor.identity import SessionId
from flowactor.limits import (
    FRAME_BYTES_MAX,
    NAME_BYTES_MAX,
    PAYLOAD_BYTES_MAX,
    REQUEST_NUMBER_MAX,
    TEXT_BYTES_MAX,
)
from flowactor.machine.operations import OpenSession
from flowactor.machine.replies import Rejected, RunStatus
from flowactor.machine.requests import CancelRun
from flowactor.protocol import requests
from flowactor.protocol.requests import Request
from flowactor.protocol.validation import check_limits
from flowactor.protocol.views import ClusterView
from tests.cluster.harness import cluster

MIB = 1 << 20
HUGE = FRAME_BYTES_MAX + MIB


class HeavyError(Exception):
    """An error with large fields."""

    def __init__(self, left: bytes, right: bytes) -> None:
        super().__init__("heavy")
        self.left = left
        self.right = right


@fa.step
async def produce(size: int) -> bytes:
    await trio.lowlevel.checkpoint()
    return bytes(size)


@fa.step
async def many_lists() -> list[list[int]]:
    await trio.lowlevel.checkpoint()
    return [[] for _ in range(5000)]


@fa.step
async def weigh(data: bytes) -> int:
    await trio.lowlevel.checkpoint()
    return len(data)


@fa.step(retry=fa.RetryPolicy(maximum_attempts=2, initial_interval=0.1))
async def complain(size: int) -> None:
    await trio.lowlevel.checkpoint()
    raise ValueError("x" * size)


@fa.step(retry=fa.FAIL_ON_ERROR)
async def break_heavily(size: int) -> None:
    await trio.lowlevel.checkpoint()
    raise HeavyError(bytes(size), bytes(size))


@fa.workflow(version=1)
class Bulky:
    """Gets several large results at once, and then passes several large arguments at once."""

    async def run(self, parts: int, size: int) -> int:
        data = await fa.gather(*[produce(size) for _ in range(parts)])
        return sum(await fa.gather(*[weigh(part) for part in data]))


@fa.workflow(version=1)
class One:
    async def run(self, size: int) -> int:
        return len(await produce(size))


@fa.workflow(version=1)
class Complains:
    async def run(self, size: int, *, inside: bool) -> str:
        if inside:
            raise ValueError("y" * size)
        try:
            await complain(size)
        except ValueError as error:
            return str(error)[:10]
        return "nothing"


@fa.workflow(version=1)
class BreaksHeavily:
    async def run(self, size: int) -> str:
        try:
            await break_heavily(size)
        except HeavyError as error:
            return str(error)
        return "nothing"


@fa.workflow(version=1)
class Takes:
    def __init__(self) -> None:
        self.given = b""

    async def run(self, data: bytes) -> int:
        kept = await fa.variable("kept", data)
        await fa.wait_condition(lambda: self.given)
        await kept.set(self.given)
        return len(kept.value)

    @fa.signal
    def give(self, data: bytes) -> None:
        self.given = data


@fa.workflow(version=1)
class Hoards:
    async def run(self, count: int, size: int) -> int:
        for number in range(count):
            await fa.variable(f"part {number}", bytes(size))
        await fa.sleep_forever()
        return count


@fa.workflow(version=1)
class Names:
    async def run(self, kind: str, name: str) -> None:
        if kind == "variable":
            await fa.variable(name, 1)
        else:
            await fa.compute(name, int)


APP = fa.App([BreaksHeavily, Bulky, Complains, Hoards, Names, One, Takes])


@asynccontextmanager
async def remote(c, address="memory:2"):
    """A client with its own connection, like one in another process."""
    transport = c.wires.transport("memory:9")
    async with fa.connect(address, transport=transport, request_timeout=10) as client:
        yield client


@pytest.mark.long
@pytest.mark.parametrize("parts", [1, 6])
async def test_large_results_together(tmp_path, autojump_clock, parts):
    """Several results and arguments near the limit do not fit into one message together, but all
    arrive.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Bulky.run, parts, 3 * MIB)
        assert await run.result(timeout=60) == parts * 3 * MIB
        await c.converge()


@pytest.mark.long
async def test_oversized_result_fails_the_step(tmp_path, autojump_clock):
    """A result beyond the limit fails its step without a retry. The error names the step and the
    size.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(One.run, 5 * MIB)
        with pytest.raises(fa.WorkflowFailed) as caught:
            await run.result(timeout=60)
        error = caught.value.__cause__
        assert isinstance(error, fa.InvalidInput)
        assert str(error).startswith("result of step produce: 52")
        assert (await run.describe()).status is RunStatus.FAILED


@pytest.mark.long
@pytest.mark.parametrize("size", [1024, MIB, PAYLOAD_BYTES_MAX - 16], ids=["1k", "1M", "limit"])
async def test_values_up_to_the_limit(tmp_path, autojump_clock, size):
    """Inputs, signals, variables and results up to the documented limit are accepted by every
    node.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Takes.run, bytes(size - 8))
        again = c.client(2).get_handle(run.id, result_type=int)
        await again.signal(Takes.give, bytes(size))
        assert await again.result(timeout=60) == size
        assert await c.client(3).get_handle(run.id).variable("kept", bytes) == bytes(size)
        free = c.client(3).variable("free", bytes)
        await free.set(bytes(size))
        assert await c.client(1).variable("free", bytes).get() == bytes(size)
        await c.converge()


@pytest.mark.long
async def test_values_beyond_the_limit(tmp_path, autojump_clock):
    """Larger ones are refused with an error for the caller, and nothing else is affected."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Takes.run, b"", id="small")
        with pytest.raises(fa.InvalidInput, match="allowed"):
            await c.client(1).start(Takes.run, bytes(64 * MIB), id="big")
        with pytest.raises(fa.InvalidInput, match="allowed"):
            await run.signal(Takes.give, bytes(64 * MIB))
        with pytest.raises(fa.InvalidInput, match="allowed"):
            await c.client(1).variable("free", bytes).set(bytes(64 * MIB))
        await run.signal(Takes.give, b"12345")
        assert await run.result() == 5


@pytest.mark.long
@pytest.mark.parametrize("inside", [False, True], ids=["step", "workflow"])
async def test_error_with_a_huge_text(tmp_path, autojump_clock, inside):
    """An error with a text larger than any message is recorded, with a shorter text."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start("Complains", HUGE, inside=inside) if False else None
        started = await c.client(2).start_json("Complains", f"[{HUGE}, {str(inside).lower()}]")
        run = c.client(3).get_handle(started.workflow_id, result_type=str)
        if inside:
            with pytest.raises(fa.WorkflowFailed, match="ValueError: yyy"):
                await run.result(timeout=60)
        else:
            assert await run.result(timeout=60) == "x" * 10
        await c.converge()


@pytest.mark.long
async def test_error_with_heavy_fields(tmp_path, autojump_clock):
    """An error whose fields are too large to store is still the outcome of its step."""
    async with cluster(tmp_path, APP) as c:
        assert await c.client(1).execute(BreaksHeavily.run, 3 * MIB) == "heavy"


@pytest.mark.long
async def test_huge_names_are_refused(tmp_path, autojump_clock):
    """Ids, names and reasons that fit into no message are refused with a typed error."""
    async with cluster(tmp_path, APP) as c:
        client = c.client(1)
        run = await client.start(Takes.run, b"")
        huge = "n" * HUGE
        with pytest.raises(fa.InvalidInput):
            await client.start(Takes.run, b"", id=huge)
        with pytest.raises(fa.InvalidInput):
            await run.cancel(huge)
        with pytest.raises(fa.InvalidInput):
            await run.terminate(huge)
        with pytest.raises(fa.InvalidInput):
            await client.variable(huge, int).set(1)
        with pytest.raises(fa.InvalidInput):
            await client.get_handle(huge).describe()
        await run.signal(Takes.give, b"1")
        assert await run.result() == 1


@pytest.mark.long
async def test_run_with_much_state_can_be_read(tmp_path, autojump_clock):
    """A history larger than one message is read in pages. A description has as many values as fit,
    and the sizes of the others.
    """
    async with cluster(tmp_path, APP) as c, remote(c) as client:
        run = await c.client(1).start(Hoards.run, 6, 3 * MIB)
        await c.until(lambda: len(c.node(2).group.machine.run_variables(run.run_id)) == 6)
        seen = client.get_handle(run.id)
        history = await seen.history()
        assert [e.payload for e in history if e.kind == "variable_set"] == [
            encode_payload(bytes(3 * MIB), None, "")
        ] * 6
        view = await seen.describe()
        assert view.variables == (("part 0", encode_payload(bytes(3 * MIB), None, "")),)
        assert view.large == tuple((f"part {number}", 3 * MIB + 5) for number in range(1, 6))
        assert await seen.variable("part 1", bytes) == bytes(3 * MIB)
        assert (await client.status()).runs_open == 1


@pytest.mark.long
async def test_oversized_answer_is_refused(tmp_path, autojump_clock, monkeypatch):
    """An answer larger than a message is an error for its caller only."""
    async with cluster(tmp_path, APP) as c, remote(c) as client:
        run = await c.client(1).start(Hoards.run, 1, 10_000)
        await c.until(lambda: c.node(2).group.machine.run_variables(run.run_id))
        monkeypatch.setattr("flowactor.protocol.validation.OPERATION_BYTES_MAX", 5000)
        seen = client.get_handle(run.id)
        with pytest.raises(fa.InvalidInput, match=r"the answer has 10.* a message is 5000"):
            await seen.variable("part 0", bytes)
        assert (await client.status()).runs_open == 1


@pytest.mark.long
async def test_oversized_activation_parks_the_run(tmp_path, autojump_clock, monkeypatch):
    """A run whose activation is too large to record is parked with the reason, while other runs
    continue. With a higher limit an operator can resume it.
    """
    async with cluster(tmp_path, APP) as c:
        with monkeypatch.context() as patched:
            patched.setattr("flowactor.cluster.runs.next_activation.OPERATION_BYTES_MAX", 5000)
            run = await c.client(1).start(Hoards.run, 10, 1000)
            other = await c.client(1).start(Takes.run, b"")
            await c.until(lambda: c.owner(run) == 0, "it is parked")
            view = await run.describe()
            assert view.status is RunStatus.PARKED
            assert "one activation records 10" in view.reason
            await other.signal(Takes.give, b"1")
            assert await other.result() == 1
        assert await run.resume()
        await c.until(lambda: len(c.node(3).group.machine.run_variables(run.run_id)) == 10)
        await c.converge()


OUT_OF_RANGE = [
    requests.GetResult("", "", -1),
    requests.FollowEvents((requests.EventPlace(1, 2**70, 0),), 10, 0),
    requests.FollowEvents((requests.EventPlace(1, 0, 2**70),), 10, 0),
    requests.ListRuns("", "", -2, 10),
    requests.ListRuns("", "", 2**70, 10),
    requests.GetHistory("", "", -2, 10),
    requests.WatchVariable("x", 0, 2**70),
    requests.DescribeRun("x" * (NAME_BYTES_MAX + 1), ""),
    requests.DescribeRun("\N{SNOWMAN}" * 400, ""),
    requests.Query("", "", "", bytes(PAYLOAD_BYTES_MAX + 1)),
    CancelRun("", "", "x" * (TEXT_BYTES_MAX + 1)),
    OpenSession("x" * 2000),
]


async def test_requests_out_of_range_are_refused(tmp_path, autojump_clock):
    """Values that flowactor's own clients never send are refused with the name of the field. The
    connection stays open.
    """
    async with cluster(tmp_path, APP, 1) as c, remote(c, "memory:1") as client:
        ask = client._sender._channel.request
        for body in OUT_OF_RANGE:
            answer = await ask(Request(0, 1000, SessionId("s"), 1, 1, body))
            assert isinstance(answer, Rejected), f"{body!r:.80}"
            assert answer.code == "InvalidInput"
            fields = {field.name for field in attrs.fields(type(body))}
            assert answer.message.split()[0].rstrip(":") in fields
            view = await ask(Request(0, 1000, SessionId("s"), 1, 1, requests.DescribeCluster()))
            assert isinstance(view, ClusterView)


async def test_names_in_workflows_have_a_limit(tmp_path, autojump_clock):
    """An empty or too long name is an error where the workflow code uses it."""
    async with cluster(tmp_path, APP, 1) as c:
        for name, text in [
            ("x" * 2000, "has 2000 bytes, but at most 1024 are allowed"),
            ("", "must be a non-empty string"),
        ]:
            for kind in ("variable", "compute"):
                with pytest.raises(fa.WorkflowFailed, match=text) as caught:
                    await c.client(1).execute(Names.run, kind, name)
                assert isinstance(caught.value.__cause__, fa.InvalidInput)


@pytest.mark.parametrize("limit", [-2, REQUEST_NUMBER_MAX + 1])
def test_numbers_out_of_range_are_refused(limit):
    """The error names the field, its value and the range."""
    body = requests.ListRuns("", "", 0, limit)
    with pytest.raises(fa.InvalidInput, match=f"limit is {limit}, .* -1 to {REQUEST_NUMBER_MAX}"):
        check_limits(Request(0, 1000, "", 0, 0, body))


@pytest.mark.long
async def test_variables_and_imports_have_the_limits_on_input(
    tmp_path, autojump_clock, monkeypatch
):
    """The node checks them, whatever the client does."""
    async with cluster(tmp_path, fa.App([many_lists]), 1) as c:
        client = c.client(1)
        run = await client.start(many_lists.run)
        value = await run.result()
        history = await run.export()
        await run.delete()
        monkeypatch.setattr(input_shape, "COLLECTIONS_MAX", len(value) - 100)
        monkeypatch.setattr("flowactor.codec.payloads.api.check_collections", lambda *_: None)
        variable = client.variable("v", list[list[int]])
        for refused in (
            lambda: variable.set(value),
            lambda: variable.compare_and_set(0, value),
            lambda: client.import_run(history),
        ):
            with pytest.raises(fa.InvalidInput, match="lists, maps and objects"):
                await refused()
        await variable.set(value[200:])
