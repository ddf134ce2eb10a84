"""What a node tells Prometheus, from the counters to the text."""

import asyncio
from contextlib import suppress

import httpx
import prometheus_client
import pytest
import trio

import flowactor as fa
from flowactor.limits import METRIC_SERIES_MAX
from flowactor.metrics.catalog import CATALOG
from flowactor.metrics.exposition import Counter, Durations, Metric, histogram_lines, number_lines
from flowactor.metrics.step_metrics import StepTotals
from flowactor.workflow import StepCall, StepInfo
from tests.cluster.harness import Cluster, cluster
from tests.metrics.scraping import Scrape, labels_of, scrape


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=3))
async def charge(number: int) -> int:
    await trio.lowlevel.checkpoint()
    if fa.step_info().attempt == 1:
        raise ValueError("the card reader is busy")
    if number < 0:
        raise fa.NonRetryableError("no such card")
    return number


@fa.workflow(version=1)
class Order:
    async def run(self, number: int) -> int:
        return await charge(number)


@fa.workflow(version=1)
class Patient:
    async def run(self) -> None:
        await fa.sleep(86_400)


@fa.workflow
class Refund:
    async def run(self, rounds: int) -> None:
        if fa.patched("rounds") and rounds:
            fa.continue_as_new(self.run, rounds - 1)
        with suppress(ValueError):
            async with fa.saga() as saga:
                await saga.step(charge, 1, undo=lambda _: fa.gather(charge(2), charge(3)))
                raise ValueError("sold out")
        await charge(4)


class Scrapes:
    """The metrics of several nodes."""

    def __init__(self, seen: dict[int, Scrape]) -> None:
        self.seen = seen

    def total(self, name: str, /, **labels: str) -> float:
        """``sum(name{labels})``, as a dashboard asks for it."""
        return sum(each(name, **labels) for each in self.seen.values())


async def scrape_all(group: Cluster) -> Scrapes:
    return Scrapes({number: await scrape(group.node(number)) for number in group.running})


@pytest.mark.long
async def test_sums_over_the_nodes_are_right(tmp_path, autojump_clock):
    """Each run and each attempt is counted by one node, whoever started it."""
    async with cluster(tmp_path, fa.App([Order, Patient]), 3) as group:
        leader = await group.settle()
        for number in (1, 2, -1):
            run = await group.client(1 + number % 3).start(Order.run, number)
            await run.wait()
        await group.client(2).start(Patient.run)
        await group.converge()
        nodes = await scrape_all(group)
        runs, steps = "flowactor_runs_", "flowactor_step_"
        assert nodes.total(f"{runs}started_total", type="Order") == 3
        assert nodes.total(f"{runs}closed_total", type="Order", status="completed") == 2
        assert nodes.total(f"{runs}closed_total", type="Order", status="failed") == 1
        assert nodes.total(f"{runs}open", type="Patient") == nodes.total(f"{runs}owned") == 1
        assert nodes.total(f"{runs}open", type="Order") == 0
        assert nodes.total(f"{steps}attempts_total", step="charge", outcome="failed") == 4
        assert nodes.total(f"{steps}attempts_total", step="charge", outcome="completed") == 2
        assert nodes.total(f"{steps}retries_total", step="charge") == 3
        assert nodes.total(f"{steps}duration_seconds_count", step="charge") == 6
        assert_replicates(nodes, leader)

        group.kill(*sorted({1, 2, 3} - {leader}))
        await group.until(lambda: not group.node(leader).group.is_leader, "it steps down")
        site = httpx.ASGITransport(fa.metrics.asgi(group.node(leader)))
        async with httpx.AsyncClient(transport=site, base_url="http://node") as http:
            ready, health = await http.get("/ready"), await http.get("/health")
        assert (ready.status_code, health.status_code) == (503, 200)
        assert 1 in ready.json()["waiting_groups"]


@pytest.mark.long
async def test_undos_patches_and_new_histories_are_counted(tmp_path, autojump_clock):
    """Once in the cluster. Branches of an undo count; the same step before and after does not."""
    async with cluster(tmp_path, fa.App([Refund]), 3) as group:
        await group.client(2).execute(Refund.run, 2)
        await group.converge()
        nodes = await scrape_all(group)
        assert nodes.total("flowactor_runs_continued_total", type="Refund") == 2
        assert nodes.total("flowactor_patches_total", type="Refund", patch="rounds") == 3
        assert not any(group.node(n).group.machine.records.tally for n in group.running)
        for how in ("failed", "completed"):
            assert nodes.total("flowactor_step_attempts_total", step="charge", outcome=how) == 4
            assert nodes.total("flowactor_undo_attempts_total", step="charge", outcome=how) == 2


async def test_a_node_that_drains_is_not_ready(tmp_path, autojump_clock):
    """A load balancer sends new clients elsewhere, and no probe restarts the node."""
    async with cluster(tmp_path, fa.App([]), 1) as group:
        site = httpx.ASGITransport(fa.metrics.asgi(group.node(1)))
        async with httpx.AsyncClient(transport=site, base_url="http://node") as http:
            assert (await http.get("/ready")).status_code == 200
            await group.node(1).drain()
            assert (await http.get("/ready")).status_code == 503
            assert (await http.get("/health")).status_code == 200


def test_without_tls_metrics_stay_on_loopback(tmp_path):
    """As all other addresses of the node do."""
    with pytest.raises(fa.ConfigurationError, match="its metrics cannot be at"):
        fa.NodeConfig(data=tmp_path, metrics="0.0.0.0:7481").check()


def test_names_of_steps_are_bounded():
    """Failures of further steps still count as failures."""
    totals, call = StepTotals(), StepCall("step", print, b"", None, "", is_undo=True)
    for number in range(METRIC_SERIES_MAX + 7):
        totals.count(call, StepInfo("w", "r", ((), f"step {number}", 0), 1, ""), "failed", 1)
    assert len(totals.durations()) == METRIC_SERIES_MAX + 1
    assert totals.attempts()["other", "failed"] == totals.undos["other", "failed"] == 7


def assert_replicates(nodes: Scrapes, leader: int) -> None:
    """Assert that one node leads, and that the others have its log."""
    led, others = nodes.seen[leader], sorted({1, 2, 3} - {leader})
    assert nodes.total("flowactor_group_is_leader", group="1") == 1
    assert nodes.total("flowactor_elections_total", group="1") >= 1
    assert led("flowactor_proposals_total", group="1") > 3
    assert led("flowactor_commit_duration_seconds_count") > 3
    assert [led("flowactor_log_lag_entries", group="1", peer=str(n)) for n in others] == [0, 0]
    assert [led("flowactor_peer_connected", peer=str(n)) for n in others] == [1, 1]
    assert all(each("flowactor_log_write_duration_seconds_count") for each in nodes.seen.values())


@pytest.mark.long
async def test_a_restart_does_not_count_the_log_again(tmp_path, autojump_clock):
    """The runs in it were counted before, but those that are open are shown."""
    async with cluster(tmp_path, fa.App([Order, Patient]), 1) as group:
        await group.settle()
        assert await group.client(1).execute(Order.run, 1) == 1
        await group.client(1).start(Patient.run)
        group.kill(1)
        await group.dead(1)
        await group.start(1)
        await group.settle()
        seen = await scrape(group.node(1))
        assert seen("flowactor_runs_started_total", type="Order") == 0
        assert seen("flowactor_runs_open", type="Patient") == 1


PARCELS = prometheus_client.Counter("parcels", "Counted by a step of the program.")


@pytest.mark.long
def test_a_real_node_answers_over_http(tmp_path):
    """At an address of its own, at that of the dashboard, and inside a program under asyncio."""
    here = "127.0.0.1:0"
    config = fa.NodeConfig(listen=here, data=tmp_path, bootstrap=True, web=here, metrics=here)

    async def ask() -> list[httpx.Response]:
        async with fa.Node(fa.App([Order]), config) as node, httpx.AsyncClient() as http:
            assert await node.client.execute(Order.run, 1) == 1
            sites = f"http://{node.metrics_address}", f"http://{node.web_address}"
            answers = [
                await http.get(site + path, headers={"host": "localhost"})
                for site in sites
                for path in ("/metrics", "/health", "/ready")
            ]
            mounted = httpx.ASGITransport(fa.metrics.asgi(node))
            async with httpx.AsyncClient(transport=mounted, base_url="http://node") as inside:
                return [*answers, await inside.get("/metrics"), await inside.get("/ready")]

    PARCELS.inc(3)
    answers = asyncio.run(ask())
    assert [answer.status_code for answer in answers] == [200] * 8
    assert all(answers[i].json()["waiting_groups"] == [] for i in (1, 2, 4, 5, 7))
    for answer in (answers[0], answers[3], answers[6]):
        assert answer.headers["content-type"].startswith("text/plain; version=0.0.4")
        seen = Scrape(answer.text)
        assert seen("flowactor_engine_responds") == 1
        assert seen("parcels_total") == 3
        assert seen("process_resident_memory_bytes") > 10**7
        assert 0 < seen("flowactor_disk_free_bytes") < seen("flowactor_disk_size_bytes")
    for name, family in seen.families.items():
        if name.startswith("flowactor_"):
            metric = CATALOG.get(name) or CATALOG[f"{name}_total"]
            labels = {label for sample in family.samples for label in sample.labels} - {"le"}
            assert (family.type, labels) == (metric.kind, set(labels_of(metric.name))), name


def test_labels_are_bounded_and_escaped():
    """Names that users make up fill neither the memory nor break the format."""
    counter, durations = Counter(), Durations((1.0,))
    for number in range(METRIC_SERIES_MAX + 10):
        counter.add(str(number))
        durations.add(0.5, str(number))
    assert len(counter.values) == len(durations.values) == METRIC_SERIES_MAX + 1
    assert counter.values["other",] == 10

    odd = 'a"b\\c\nd'
    lines = number_lines(Metric("odd", "gauge", "Odd.", ("name",)), {(odd,): 1.5})
    assert Scrape("\n".join(lines) + "\n")("odd", name=odd) == 1.5


def test_buckets_add_up():
    """Each bucket has the values up to its bound, the bound included."""
    durations = Durations((1.0, 2.0))
    for seconds in (0.5, 1.0, 1.5, 9.0):
        durations.add(seconds)
    lines = histogram_lines(Metric("wait_seconds", "histogram", "Waits."), durations.values)
    seen = Scrape("\n".join(lines) + "\n")
    assert [seen("wait_seconds_bucket", le=bound) for bound in ("1", "2", "+Inf")] == [2, 3, 4]
    assert (seen("wait_seconds_count"), seen("wait_seconds_sum")) == (4, 12)
