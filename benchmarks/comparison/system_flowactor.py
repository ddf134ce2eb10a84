"""The workload on flowactor: ``system_flowactor.py FOLDER NODES [--encrypt]``.

With 0 nodes, a node is embedded in the caller's process. Otherwise the caller connects to that
many ``flowactor node`` processes. Only the public API is used, so that earlier commits work too.
"""

import asyncio
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import flowactor as fa
from comparison.workload import (
    START_SECONDS_MAX,
    STEPS,
    STYLES,
    VALUES,
    declared,
    first_step_function,
    free_ports,
    serve,
    server,
    step_function,
    summary,
    wait_for_port,
)


def workflow_of(name: str, style: str) -> Any:
    """A workflow class, because earlier versions have no function workflows."""
    step = fa.step(step_function(name, style))

    async def run(_self, value):
        for _ in range(STEPS):
            value = await step(value)
        return value

    async def run_with_merges(_self, value):
        value = await first(value)
        for _ in range(STEPS - 1):
            value = merge(value, await step(value))
        return summary(value)

    if merge := VALUES[name].merge:
        first = fa.step(first_step_function(name, style))
        methods = {"run": declared(run_with_merges, "run", str)}
    else:
        methods = {"run": declared(run, "run", VALUES[name].hint)}
    return fa.workflow(type(f"{name}_{style}".replace("-", "_"), (), methods))


WORKFLOWS = {(name, style): workflow_of(name, style) for name in VALUES for style in STYLES}
app = fa.App(list(WORKFLOWS.values()), loop="asyncio")


async def serve_with(client: fa.Client) -> None:
    await serve(lambda name, style, value: client.execute(WORKFLOWS[name, style].run, value))


async def embedded(folder: Path, settings: dict[str, Any]) -> None:
    config = fa.NodeConfig(data=folder / "node", listen="127.0.0.1:0", bootstrap=True, **settings)
    async with fa.Node(app, config) as node:
        await serve_with(node.client)


async def connected(peers: str, nodes: int) -> None:
    async with fa.connect(peers) as client, asyncio.timeout(START_SECONDS_MAX):
        while not await is_complete(client, nodes):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        addresses = await followers_first(client)
    async with fa.connect(addresses) as client:
        await serve_with(client)


async def followers_first(client: fa.Client) -> str:
    """The addresses of the nodes, with the execution group's leader last.

    The caller's node executes the runs, and each step is cheaper if that node also leads. An
    election decides that, so without a fixed order the rounds would not be comparable.
    """
    status = await client.status()
    leader = status.groups[-1].leader
    return ",".join(n.address for n in sorted(status.nodes, key=lambda n: n.node == leader))


async def is_complete(client: fa.Client, nodes: int) -> bool:
    """Whether every node is a voter of every group."""
    try:
        groups = (await client.status()).groups
    except fa.Unavailable:
        return False
    return len(groups) > 1 and all(g.leader and len(g.voters) == nodes for g in groups)


def main(folder: Path, nodes: int, encrypt: bool) -> None:
    settings = {"keys": folder / "keys.json"} if encrypt else {}
    for action in ("add", "use") if encrypt else ():
        command = [sys.executable, "-m", "flowactor", "keys", action, settings["keys"], "k1"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    if not nodes:
        asyncio.run(embedded(folder, settings))
        return
    ports = free_ports(nodes)
    peers = ",".join(f"127.0.0.1:{port}" for port in ports)
    with ExitStack() as stack:
        for port in ports:
            command = [
                sys.executable,
                "-m",
                "flowactor",
                "node",
                "--app",
                "comparison.system_flowactor:app",
            ]
            command += ["--listen", f"127.0.0.1:{port}", "--data", str(folder / str(port))]
            command += ["--bootstrap", "--peers", peers]
            command += [f"--{name}={value}" for name, value in settings.items()]
            stack.enter_context(
                server(command, folder / f"{port}.log", cwd=Path(__file__).parents[1])
            )
        for port in ports:
            wait_for_port(port)
        asyncio.run(connected(peers, nodes))


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), "--encrypt" in sys.argv)
