"""The two branches of one run execute on two worker processes, and one of the workers is killed.

This is the distributed example of floxide, a workflow library for Rust. The other worker repeats
the lost branch, and each branch still counts once.

Prints::

    the branches run on: worker-1, worker-2
    killed worker-1
    counter: 27
"""

import operator
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, TypedDict

import flowactor as fa
from flowactor.flows import Next, NextAll, edge, flow


class Counted(TypedDict):
    counter: Annotated[int, operator.add]


def work_until(path: str) -> None:
    """Stands for long work. It ends when the file exists."""
    while not Path(path).exists():
        time.sleep(0.05)


async def initial(_: Counted, path: str) -> Next[str]:
    return Next(path, {"counter": 1})


async def split(_: Counted, path: str) -> NextAll[str]:
    return NextAll([path], {"counter": 1})


@fa.step(on="branches")
def branch_a(_: Counted, path: str) -> Next[str]:
    work_until(path)
    return Next("a", {"counter": 10})


@fa.step(on="branches")
def branch_b(_: Counted, path: str) -> Next[str]:
    work_until(path)
    return Next("b", {"counter": 15})


edges = edge(initial, split), edge(split, branch_a), edge(split, branch_b)
Branches = flow("Branches", initial, *edges, context=Counted(counter=0))
app = fa.App([Branches, branch_a, branch_b])


def start_worker(name: str, address: str) -> subprocess.Popen[bytes]:
    options = ["--app", "two_workers:app", "--connect", address, "--name", name, "--slots", "1"]
    command = [sys.executable, "-m", "flowactor", "worker", *options]
    return subprocess.Popen(command, cwd=Path(__file__).parent, stdout=subprocess.DEVNULL)  # noqa: S603


def main() -> None:
    with ExitStack() as closing:
        folder = Path(closing.enter_context(tempfile.TemporaryDirectory()))
        config = fa.NodeConfig(listen="127.0.0.1:0", data=folder / "data", bootstrap=True)
        node = closing.enter_context(fa.sync.Node(app, config))
        workers = {name: start_worker(name, node.address) for name in ("worker-1", "worker-2")}
        for process in workers.values():
            closing.enter_context(process)
            closing.callback(process.kill)

        run = node.client.start(Branches.run, str(folder / "done"))
        while len(busy := {step.worker for step in run.describe().steps if step.worker}) < 2:
            time.sleep(0.05)
        print("the branches run on:", ", ".join(sorted(busy)))

        workers["worker-1"].kill()
        workers["worker-1"].wait()
        print("killed worker-1")
        (folder / "done").touch()
        print("counter:", run.result().context["counter"])


if __name__ == "__main__":
    main()
