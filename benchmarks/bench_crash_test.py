"""Measures how much longer a test takes with ``pytest --crash-test``.

A test with n effects should take at most 1.5 * (n + 2) times as long as without the flag. Each test
starts a node and runs n steps that commit to SQLite, and one step without an effect. Its time
includes its fixtures, but not the start of pytest. Rounds with and without the flag alternate.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from rounds import positive

CONFTEST = """
import json, time
import pytest

TIMES = {}

@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    wall, cpu = time.perf_counter(), time.process_time()
    yield
    TIMES[item.name] = time.perf_counter() - wall, time.process_time() - cpu
    with open("times.json", "w") as file:
        json.dump(TIMES, file)
    return True
"""
TESTS = """
import sqlite3
from contextlib import closing
import pytest
import flowactor as fa

def write(path: str, number: int) -> None:
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("insert or ignore into items values (?)", (number,))

# Each effect has a step of its own, because only a few iterations of a loop are tested.
STEPS = [fa.step(name=f"write_{{number}}")(write) for number in range(max({effects}))]

@fa.step
def compute() -> int:
    return 1

@fa.workflow
async def job(path: str, effects: int) -> None:
    await compute()
    for number in range(effects):
        await STEPS[number](path, number)

@pytest.mark.parametrize("effects", ["warm", *{effects}])
def test(tmp_path, effects):
    with closing(sqlite3.connect(path := str(tmp_path / "shop.db"))) as db:
        db.execute("create table items (number unique)")
    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([job]), config) as node:
        node.client.execute(job, path, 1 if effects == "warm" else effects)
"""
DIRECT = """
import sqlite3
from contextlib import closing
from unittest import mock
import pytest
import flowactor as fa

def call(gateway, path: str, number: int) -> None:
    if number % 2:
        with closing(sqlite3.connect(path)) as db, db:
            db.execute("insert or ignore into items values (?)", (number,))
    else:
        gateway.charge(idempotency_key=f"order-{{number}}")

STEPS = [fa.step(name=f"call_{{number}}")(call) for number in range(max({effects}))]

@pytest.mark.parametrize("effects", ["warm", *{effects}])
def test(tmp_path, effects):
    with closing(sqlite3.connect(path := str(tmp_path / "shop.db"))) as db:
        db.execute("create table items (number unique)")
    gateway = mock.Mock()
    for number in range(2 if effects == "warm" else effects):
        STEPS[number].function(gateway, path, number)
"""


def measure(folder: str, *flags: str) -> dict[str, list[float]]:
    """The elapsed time and the CPU time of each test, in seconds."""
    command = [sys.executable, "-m", "pytest", "-q", "-p", "flowactor", *flags]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode or "not reached" in done.stdout:
        sys.exit(done.stdout + done.stderr)
    times: dict[str, list[float]] = json.loads(Path(folder, "times.json").read_text())
    return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--effects", nargs="+", type=positive, default=[1, 3, 10, 30])
    parser.add_argument("--rounds", type=positive, default=5)
    parser.add_argument("--direct", action="store_true", help="call steps with a mock, and no node")
    options = parser.parse_args()
    tests = DIRECT if options.direct else TESTS
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "conftest.py").write_text(CONFTEST)
        Path(folder, "test_job.py").write_text(tests.format(effects=options.effects))
        rounds = [(measure(folder), measure(folder, "--crash-test")) for _ in range(options.rounds)]
    print("| effects | without the flag | with the flag | ratio | ratio of CPU time | bound |")
    print("| --- | --- | --- | --- | --- | --- |")
    for effects in options.effects:
        (wall, cpu), (crash_wall, crash_cpu) = (
            [
                statistics.median(x[side][f"test[{effects}]"][kind] for x in rounds)
                for kind in (0, 1)
            ]
            for side in (0, 1)
        )
        print(
            f"| {effects} | {wall:.3f} s | {crash_wall:.3f} s | {crash_wall / wall:.1f}"
            f" | {crash_cpu / cpu:.1f} | {1.5 * (effects + 2):.1f} |"
        )


if __name__ == "__main__":
    main()
