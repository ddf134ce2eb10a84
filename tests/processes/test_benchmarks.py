"""The benchmarks check their results, and the manual has the tables that they publish."""

import json
import os
import subprocess
import sys
import threading
from importlib.util import module_from_spec, spec_from_file_location

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from tests.processes.nodes import ROOT

PATIENCE_SECONDS = 5
FAR_MORE_THAN_A_PIPE_HOLDS = 100_000


def load(name):
    """A module of ``benchmarks/``, which is not a package."""
    spec = spec_from_file_location(name, ROOT / "benchmarks" / f"{name.replace('.', '/')}.py")
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def member(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "benchmarks")
    return load("support.member")


async def test_the_workload_rejects_a_wrong_result(monkeypatch):
    """An engine that skips the steps gets no figures."""
    monkeypatch.syspath_prepend(ROOT / "benchmarks")

    async def skip_the_steps(_name, _style, value):
        return value

    with pytest.raises(RuntimeError, match="wrong result for model"):
        await load("comparison.workload").checked_run(skip_the_steps, "model", "async")()


@pytest.mark.long
def test_the_ledger_of_the_soak_shows_wrong_steps(monkeypatch, tmp_path):
    """A missing step, a repetition without an outage and an exceeded limit are all found."""
    pytest.importorskip("sqlalchemy")
    monkeypatch.syspath_prepend(ROOT / "benchmarks")
    monkeypatch.setenv("SOAK_FOLDER", str(tmp_path))
    shop, execution = load("soaks.shop"), load("soaks.ledger").Execution
    sales = [shop.Sale(name, "tenant-1", is_limited=True) for name in "abc"]
    ledger = {
        (sale.id, stage): [execution(sale.id, stage, "run", 1, "key", 7, stage, stage + 0.5)]
        for sale in sales
        for stage in range(8)
    }
    assert [*shop.wrong_steps(ledger, sales, [])] == []
    assert [peak > bound for _, peak, bound in shop.peaks(ledger, sales)] == [True] * 3
    assert not any(peak > bound for _, peak, bound in shop.peaks(ledger, sales[:1]))

    ledger["a", 1].append(execution("a", 1, "run", 2, "key", 7, 1.8, 1.9))
    del ledger["b", 7]
    repeated, missing = shop.wrong_steps(ledger, sales, [(3, 4)])
    assert "stage 1 of a was repeated without an outage" in repeated
    assert "stage 7 of b had no effect" in missing
    assert [*shop.wrong_steps(ledger, sales, [(1.2, 4)])] == [missing]


@pytest.mark.long
def test_the_soak_of_the_deployment_shows_wrong_effects(monkeypatch, tmp_path):
    """No effect of an order can be lost, repeated or moved without being noticed."""
    monkeypatch.syspath_prepend(ROOT / "benchmarks")
    monkeypatch.setenv("SOAK_FOLDER", str(tmp_path))
    orders = load("soaks.orders")
    sale = orders.Sale(orders.Fate.BUG_IN_SAGA.value)
    names = ["reserved", "released", "reserved", "charged", "closed after [0, 1, 2, 3]", "invoiced"]
    right = [orders.Effect(name, f"run {at > 1}", at, 10 * at) for at, name in enumerate(names)]
    assert sale.is_complete(right)
    assert not any(sale.is_complete(right[:count]) for count in range(len(right)))
    wrong = [[*right[: at + 1], *right[at:]] for at in range(6)]
    wrong += [right[:at] + right[at + 1 :] for at in range(4)]
    wrong += [[*right[:at], right[at + 1], right[at], *right[at + 2 :]] for at in range(4)]
    wrong += [right[:2] + right, [each._replace(wall_time=0) for each in right]]
    wrong.append([*right[:4], right[4]._replace(what="closed after [0, 2, 1, 3]")])
    for effects in wrong:
        with pytest.raises(ValueError, match=sale.id):
            sale.is_complete(effects)
    with pytest.raises(ValueError, match="rolled back"):
        orders.Sale(orders.Fate.ROLLED_BACK.value).is_complete(right[-1:])


def test_the_soak_finds_the_periods_in_which_work_has_waited(monkeypatch, tmp_path):
    """Long waits that overlap are one period, and work that never ended counts too."""
    monkeypatch.syspath_prepend(ROOT / "benchmarks")
    monkeypatch.setenv("SOAK_FOLDER", str(tmp_path))
    progress = load("soaks.progress")
    first, last = progress.stalls([(0, 30), (20, 70), (10, 45), (65, 80), (100, float("inf"))])
    assert first == (10, 70, 2, 50)
    assert (last.since, last.waits) == (100, 1)
    assert progress.events_during(first, [(0, 9, "kill"), (5, 11, "freeze")]) == ["freeze"]
    samples = [(5, 0, 0), (11, 1200, 10), (69, 12_800, 8710), (75, 14_000, 8710)]
    assert progress.stolen_share(first, map(progress.CpuSample._make, samples)) == 0.75
    now = progress.sample_cpu(0)
    assert 0 <= now.stolen < now.ticks


def test_each_published_table_stands_once(monkeypatch):
    """The README's headlines follow from them, and the guide names each table and script."""
    monkeypatch.syspath_prepend(ROOT / "benchmarks")
    publish, guide = load("publish"), (ROOT / "benchmarks/README.md").read_text()
    names = [found["name"] for _, found in publish.pages.sections()]
    assert sorted(names) == sorted([*publish.TABLES, "headlines"])
    assert publish.pages.read("headlines") == publish.headlines()
    scripts = [path.name for path in (ROOT / "benchmarks").glob("*.py")]
    assert [name for name in (*publish.TABLES, *scripts) if f"`{name}`" not in guide] == []


def test_publishing_replaces_only_its_own_table(monkeypatch, tmp_path):
    """The text around a table stays, and a table without a place in the manual is refused."""
    monkeypatch.syspath_prepend(ROOT / "benchmarks")
    pages = load("published.pages")
    monkeypatch.setattr(pages, "ROOT", tmp_path)
    text = "A\n<!-- table: one -->\n\n1\n\n<!-- end -->\nB\n<!-- table: two -->\n2\n<!-- end -->\n"
    (tmp_path / "README.md").write_text(text)
    pages.write("one", "| new |")
    assert (tmp_path / "README.md").read_text() == text.replace("1", "| new |")
    with pytest.raises(SystemExit, match="must occur once, not 0 times"):
        pages.write("three", "| new |")


@pytest.mark.long
def test_the_main_benchmark_prints_its_tables(tmp_path):
    """It measures a real node, saves the figures and prints four Markdown tables."""
    command = [sys.executable, ROOT / "benchmarks" / "bench_steps.py", "--json", tmp_path / "out"]
    command += ["--setups", "embedded", "--values", "bytes", "--rounds", "1", "--seconds", "0.05"]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    [case] = json.loads((tmp_path / "out").read_text())
    assert case["rounds"][0]["steps_per_second"] > 0
    assert printed.count("| 100 KB of bytes | 2 | ") == 4


@pytest.mark.long
def test_the_benchmark_of_features_prints_its_table():
    """It measures the selected cases on a real node, and prints a row for each."""
    command = [sys.executable, ROOT / "benchmarks" / "bench_features.py", "an actor"]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    for row in ("| sync client | an actor pops N", "| dashboard | an actor with N"):
        assert row in printed


@pytest.mark.long
def test_the_benchmark_of_workers_prints_its_tables():
    """It measures a real node with real workers, and prints a row for each case."""
    command = [sys.executable, ROOT / "benchmarks" / "bench_workers.py", "--values", "integer"]
    command += [
        "--loads",
        "2",
        "--workers",
        "1",
        "--idle",
        "3",
        "--rounds",
        "1",
        "--seconds",
        "0.1",
    ]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    for row in ("\n| 3 | ", "\n| integer | 2 | ", "\n| 1 | "):
        assert row in printed


@pytest.mark.long
async def test_a_long_answer_does_not_hold_up_the_node(member):
    """A member whose answer nobody reads yet goes on voting: what runs beside it is not stopped."""
    read_end, write_end = os.pipe()
    went_on, found = threading.Event(), []

    def read():
        # Whoever orders reads the answers of the other members first, and those need this one.
        found.append(went_on.wait(PATIENCE_SECONDS))
        with os.fdopen(read_end) as lines:
            found.append(len(lines.readline()))

    reader = threading.Thread(target=read)
    reader.start()
    with os.fdopen(write_end, "w") as output:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(member.say, list(range(FAR_MORE_THAN_A_PIPE_HOLDS)), output)
            await wait_all_tasks_blocked()
            went_on.set()
    reader.join()
    in_time, length = found
    assert in_time, "the event loop waited for the reader"
    assert length > FAR_MORE_THAN_A_PIPE_HOLDS


@pytest.mark.long
def test_the_benchmark_of_bursts_prints_its_table():
    """It measures a real node, and finds no repeated step in its ledger."""
    command = [sys.executable, ROOT / "benchmarks" / "bench_load.py", "asyncio"]
    command += ["--nodes", "1", "--scales", "1"]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    name, _, seconds, _, repeated, *_ = printed.splitlines()[-1].split("|")[1:]
    assert (name, float(seconds) > 0, int(repeated)) == (" asyncio ", True, 0)
