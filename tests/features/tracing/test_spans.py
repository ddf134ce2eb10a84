"""Traces from a caller through runs to steps, as the SDK of OpenTelemetry exports them."""

import asyncio
import subprocess
import sys
import threading
from collections import Counter

import pytest
import trio
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor, sampling
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

import flowactor as fa
from flowactor.client.connection.system import SystemEntropy
from flowactor.identity import slot_of
from flowactor.machine.execution.traces import TraceContext
from tests.cluster import harness
from tests.features.tracing.recorded_spans import cluster, provider, spans
from tests.features.tracing.traced import (
    WORKFLOWS,
    Batch,
    Delivery,
    Depot,
    Order,
    Recall,
    Report,
    Returns,
    Stuck,
    copy_rows,
)
from tests.released.recordings import recording

__all__ = ["provider", "spans"]

APP = fa.App(WORKFLOWS)
RUN = [
    "run Order",
    *["run Order/step charge"] * 2,
    "run Order/step charge/POST /pay",
    "run Order/step ship",
]
ORDER = sorted(
    ["web", "web/signal packed", "web/start Order", *(f"web/start Order/{x}" for x in RUN)]
)


def web(context=None):
    return trace.get_tracer("shop").start_as_current_span("web", context)


async def order(client):
    run = await client.start(Order.run)
    await run.signal(Order.packed)
    await run.result()
    return run


@pytest.mark.long
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_each_kind_of_client_passes_its_trace_on(spans, tmp_path, loop):
    """Trio, asyncio and threads, to steps in event loops, threads and processes."""

    async def remotely():
        async with fa.connect(node.address) as client:
            with web():
                await order(client)

    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App(WORKFLOWS, loop=loop), config) as node:
        if loop == "trio":
            trio.run(remotely)
            with web():
                node.client.execute(Report.run)
            more = ["web", "start Report", "run Report", "step compute"]
            expected = ["/".join(more[:end]) for end in range(1, 5)]
        else:
            asyncio.run(remotely())
            with fa.sync.connect(node.address) as client, web():
                run = client.start(Order.run)
                run.signal(Order.packed)
                run.result()
            expected = ORDER
    assert spans.paths() == sorted(ORDER + expected)
    failed = spans.named("step charge")[0]
    assert failed.attributes["error.type"] == "ValueError"
    assert failed.events[0].attributes["exception.stacktrace"].endswith("in charge\nValueError")
    assert spans.named("step ship")[0].attributes["parcels"] == 2


@pytest.mark.long
async def test_a_trace_outlives_owners_restarts_and_moves(spans, tmp_path, autojump_clock):
    """No replay of a history repeats a span."""
    headers = {"traceparent": f"00-{'ab' * 16}-{'cd' * 8}-01", "tracestate": "vendor=x"}
    async with cluster(tmp_path, APP, 3) as group:
        with web(TraceContextTextMapPropagator().extract(headers)):
            run = await group.client(1).start(Order.run, id="order")
            await trio.sleep(1)
            await group.stop()
            await group.start()
            await group.settle()
            target = await group.client(2).cluster.create([1, 2, 3])
            await group.client(2).cluster.move([slot_of("order")], target)
            await group.until(lambda: run.run_id not in group.node(2).group.machine.runs)
            await trio.sleep(5)
            owner = (await group.client(2).get_handle("order").describe()).owner
            group.kill(owner)
            run = group.client(owner % 3 + 1).get_handle("order")
            await run.signal(Order.packed)
            await run.result()
        await trio.sleep(1)
    [caller], [whole], [last] = map(spans.named, ("web", "run Order", "step ship"))
    caller._parent = None  # another service has that span
    assert spans.paths() == ORDER
    assert whole.end_time - whole.start_time > 6e9
    assert last.attributes["flowactor.node"] != owner
    assert (last.context.trace_id, last.context.trace_state["vendor"]) == (int("ab" * 16, 16), "x")


@pytest.mark.long
async def test_a_log_that_is_applied_again_makes_no_spans(spans, tmp_path, autojump_clock):
    """Here the node rebuilds its whole state from it."""
    async with cluster(tmp_path, APP, 1) as group:
        with web():
            run = await order(group.client(1))
        await group.stop()
        (group.members[1].data / "state-1.db").unlink()
        await group.start()
        await group.client(1).get_handle(run.id).result()
    assert spans.paths() == ORDER


@pytest.mark.long
async def test_steps_of_an_actor_are_in_the_trace_of_their_message(spans, tmp_path, autojump_clock):
    """Whether a client sent it, or a run."""
    async with cluster(tmp_path, APP, 1) as group:
        depot = group.client(1).get_actor(Depot, "north")
        await depot.signal(Depot.hurry)
        await depot.update(Depot.send)
        await group.client(1).execute(Delivery.run)
    senders = [path.rpartition("/")[0] for path in spans.paths() if path.endswith("step ship")]
    assert senders == ["signal hurry", "start Delivery/run Delivery", "update send"]


@pytest.mark.long
async def test_a_trace_goes_on_behind_an_actor(spans, tmp_path, autojump_clock):
    """What two messages cause stays apart, also if the second waits for the first."""
    async with cluster(tmp_path, APP, 1) as group:
        for _ in range(2):
            await group.client(1).get_actor(Depot, "west").signal(Depot.pass_on, 5.0)
        await trio.sleep(30)
    ships = Counter(path for path in spans.paths() if path.endswith("step ship"))
    assert ships == {"signal pass_on/step ship": 2, "signal pass_on/run Delivery/step ship": 2}
    traces = Counter(span.context.trace_id for span in spans.get_finished_spans())
    assert list(traces.values()) == [6, 6]


@pytest.mark.long
async def test_a_message_between_runs_has_one_span(spans, tmp_path, autojump_clock):
    """Three nodes apply it. The end of a parent sends one, too."""
    async with cluster(tmp_path, APP, 3) as group:
        await group.client(1).execute(Recall.run)
    for name, target in (("terminate", "a"), ("cancel", "b")):
        (span,) = spans.named(name)
        assert span.attributes["flowactor.target.id"] == target
        assert span.parent.span_id == spans.named("run Recall")[0].context.span_id


@pytest.mark.long
async def test_an_attempt_counts_its_heartbeats_and_values(spans, tmp_path, autojump_clock):
    """Also one that fails."""
    async with cluster(tmp_path, APP, 1) as group:
        await group.client(1).execute(copy_rows.run)
    names = ("flowactor.step.heartbeats", "flowactor.stream.values", "flowactor.step.resumed")
    totals = [tuple(map(span.attributes.get, names)) for span in spans.named("step copy_rows")]
    assert totals == [(2, 2, None), (3, 3, True)]


@pytest.mark.long
async def test_failures_are_marked(spans, tmp_path, autojump_clock):
    """A step that is out of time, its run, a terminated run and a refused request."""
    async with cluster(tmp_path, APP, 1) as group:
        await (await group.client(1).start(Stuck.run)).wait()
        await (await group.client(1).start(Order.run)).terminate("enough")
        with pytest.raises(fa.UnknownWorkflowType):
            await group.client(1).start("Nothing")
    errors = {s.name: s.attributes.get("error.type") for s in spans.get_finished_spans()}
    assert errors["step hang"] == "cancelled"
    assert errors["run Stuck"].startswith("flowactor.errors.Step")
    assert (errors["run Order"], errors["terminate"]) == ("terminated", None)
    assert errors["start Nothing"] == "flowactor.errors.UnknownWorkflowType"


@pytest.mark.long
@pytest.mark.parametrize("caller_traces", [True, False])
async def test_sampling_keeps_whole_traces(
    provider, spans, tmp_path, autojump_clock, caller_traces
):
    """A trace has all spans of a run and its child or none, whether caller or node decides."""
    provider.sampler = sampling.ParentBasedTraceIdRatio(0.5)
    async with cluster(tmp_path, APP, 1) as group:
        if not caller_traces:
            group.client(1)._sender.entropy = harness.SeededEntropy(1)
        for _ in range(30):
            await group.client(1).execute(Batch.run)
    paths = Counter(path.removeprefix("start Batch/") for path in spans.paths() if "run" in path)
    assert 0 < paths["run Batch"] < 30
    whole = ["run Batch", *(f"run Batch/{x}" for x in [*RUN, "signal packed"])]
    assert paths == Counter(whole * paths["run Batch"])


@recording(APP, level=3)
async def run_before_traces(group):
    await group.client(1).start(Order.run, id="old")


async def test_a_run_from_before_traces_has_a_trace_of_its_own(spans, tmp_path, autojump_clock):
    """Its group has stored none."""
    async with run_before_traces.upgraded(tmp_path, entropy=SystemEntropy()) as group:
        run = group.client(1).get_handle("old")
        assert group.node(1).group.machine.trace_of((await run.describe()).run_id) == ""
        await run.signal(Order.packed)
        await run.result()
    assert set(spans.paths()) == {*RUN, "signal packed"}


@pytest.mark.long
async def test_a_broken_processor_harms_no_run(provider, tmp_path, autojump_clock, caplog):
    """Its errors are logged, and the engine's thread never calls it for a run."""
    threads = {}

    class Broken(SpanProcessor):
        def on_end(self, span):
            threads[span.name] = threading.current_thread()
            if span.instrumentation_scope.name == "flowactor":
                raise OSError("no collector")

    provider.add_span_processor(Broken())
    async with cluster(tmp_path, APP, 1) as group:
        await order(group.client(1))
    assert "no collector" in caplog.text
    assert threads["run Order"] is not threading.current_thread()


@pytest.mark.long
async def test_a_seeded_cluster_makes_no_spans(spans, tmp_path, autojump_clock):
    """Their random ids would make a simulation differ from run to run."""
    async with harness.cluster(tmp_path, APP, 1) as group:
        await order(group.client(1))
    assert spans.paths() == ["POST /pay"]


@pytest.mark.long
async def test_without_a_provider_nothing_is_stored_or_imported(tmp_path, autojump_clock):
    """Programs that do not trace do not pay for it."""
    async with cluster(tmp_path, APP, 1) as group:
        run = await order(group.client(1))
        assert group.node(1).group.machine.trace_of(run.run_id) == ""
    code = "import flowactor.node, sys; assert 'opentelemetry' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)  # noqa: ASYNC221


@pytest.mark.parametrize("text", ["", "x", f"00-{'0' * 32}-{'1' * 16}-01", f"00-{'1' * 32}-1-01"])
def test_an_invalid_trace_is_none(text):
    """It must not make a request fail."""
    assert TraceContext.parse(text) is None


@pytest.mark.long
async def test_patches_new_histories_and_undos_show(spans, tmp_path, autojump_clock):
    """Once each, though three nodes apply the log."""
    async with cluster(tmp_path, APP) as c:
        await (await c.client(2).start(Returns.run)).wait()
    below = "start Returns/run Returns/"
    assert [path.removeprefix(below) for path in spans.paths() if path.startswith(below)] == [
        "continue as new",
        "patch second-try",
        "step charge",
        "step charge",
        "step charge/POST /pay",
        "step ship",
    ]
    assert all(span.attributes["flowactor.step.undo"] for span in spans.named("step charge"))
    assert "flowactor.step.undo" not in spans.named("step ship")[0].attributes
