"""The workload on Restate: ``system_restate.py FOLDER NODES RESTATE_SERVER``.

The servers keep their defaults, so the log is synced. A cluster stores each record on two of its
three nodes. The Python service runs under Hypercorn with uvloop, and the caller uses a minimal
HTTP/1.1 client, so that the caller's share of the CPU is small.
"""

import asyncio
import json
import os
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import restate
from restate.serde import BytesSerde, JsonSerde, PydanticJsonSerde

from comparison.workload import (
    PASSED,
    STEPS,
    STYLES,
    Order,
    free_ports,
    serve,
    server,
    step_function,
    wait_for_port,
    wait_until,
)

HYPERCORN_SETTINGS = """
h2_max_concurrent_streams = 2147483647
keep_alive_max_requests = 2147483647
keep_alive_timeout = 2147483647
"""
PROBES = 100
"""Enough runs to reach every partition, so that all are running before anything is measured."""
SERDES = {
    name: {bytes: BytesSerde(), Order: PydanticJsonSerde(Order)}.get(value.hint, JsonSerde())
    for name, value in PASSED.items()
}
service = restate.Service("Benchmark")


def handler_name(name: str, style: str) -> str:
    return f"{name}_{style}".replace("-", "_")


def add_handler(name: str, style: str) -> None:
    step, serde = step_function(name, style), SERDES[name]
    options = restate.RunOptions(serde=serde)

    @service.handler(name=handler_name(name, style), input_serde=serde, output_serde=serde)
    async def run(context: restate.Context, value):
        for _ in range(STEPS):
            value = await context.run_typed("advance", step, options, value)
        return value


for each_name in PASSED:
    for each_style in STYLES:
        add_handler(each_name, each_style)
app = restate.app([service])


class Http:
    """Sends POST requests to a port on loopback, and keeps the connections open."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def post(self, path: str, body: bytes) -> bytes:
        if not self._idle:
            connection = await asyncio.open_connection("127.0.0.1", self._port)
            self._idle.append(connection)
        reader, writer = connection = self._idle.pop()
        head = f"POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n"
        writer.write(f"{head}content-length: {len(body)}\r\n\r\n".encode() + body)
        headers = (await reader.readuntil(b"\r\n\r\n")).lower()
        answer = await reader.readexactly(int(headers.split(b"content-length:")[1].split()[0]))
        self._idle.append(connection)
        if not headers.startswith(b"http/1.1 2"):
            raise ConnectionError(f"{path}: {headers.splitlines()[0]!r} {answer[:300]!r}")
        return answer


async def post_all(port: int, path: str, body: bytes, times: int) -> None:
    http = Http(port)
    await asyncio.gather(*(http.post(path, body) for _ in range(times)))


async def serve_with(port: int) -> None:
    http = Http(port)

    async def execute(name: str, style: str, value: Any) -> Any:
        serde = SERDES[name]
        path = f"/Benchmark/{handler_name(name, style)}"
        return serde.deserialize(await http.post(path, serde.serialize(value)))

    await serve(execute)


def settings(number: int, folder: Path, peers: list[int], ingress: int, admin: int) -> dict:
    """The environment of one server."""
    addresses = [f"http://127.0.0.1:{port}" for port in peers]
    found = {
        "BASE_DIR": str(folder / str(number)),
        "CLUSTER_NAME": "benchmark",
        "NODE_NAME": f"node-{number}",
        "LISTEN_MODE": "tcp",
        "BIND_IP": "127.0.0.1",
        "BIND_PORT": str(peers[number]),
        "ADVERTISED_ADDRESS": addresses[number],
        "INGRESS__BIND_ADDRESS": f"127.0.0.1:{ingress}",
        "ADMIN__BIND_ADDRESS": f"127.0.0.1:{admin}",
        "AUTO_PROVISION": json.dumps(number == 0),
        "DEFAULT_REPLICATION": str(len(peers) // 2 + 1),
        "DISABLE_TELEMETRY": "true",
        "LOG_FILTER": "warn",
    }
    if len(peers) > 1:
        found["METADATA_CLIENT__ADDRESSES"] = json.dumps(addresses)
    return os.environ | {f"RESTATE_{key}": value for key, value in found.items()}


def main(folder: Path, nodes: int, program: str) -> None:
    service_port, *ports = free_ports(1 + 3 * nodes)
    peers, ingress, admin = ports[0::3], ports[1::3], ports[2::3]
    (folder / "hypercorn.toml").write_text(HYPERCORN_SETTINGS)
    with ExitStack() as stack:
        for number in range(nodes):
            environment = settings(number, folder, peers, ingress[number], admin[number])
            log = folder / f"{number}.log"
            stack.enter_context(server([program, "--no-logo"], log, env=environment, cwd=folder))
        command = [sys.executable, "-m", "hypercorn", "-c", str(folder / "hypercorn.toml")]
        command += ["-k", "uvloop", "-w", "0", "-b", f"127.0.0.1:{service_port}"]
        command += ["comparison.system_restate:app"]
        stack.enter_context(server(command, folder / "service.log", cwd=Path(__file__).parents[1]))
        wait_for_port(service_port)
        deployment = json.dumps({"uri": f"http://127.0.0.1:{service_port}"}).encode()
        register = (admin[0], "/deployments", deployment, 1)
        wait_until("Restate's admin API", lambda: asyncio.run(post_all(*register)))
        probe = (ingress[0], "/Benchmark/integer_async", b"0")
        wait_until("Restate's ingress", lambda: asyncio.run(post_all(*probe, 1)))
        wait_until("Restate's partitions", lambda: asyncio.run(post_all(*probe, PROBES)))
        asyncio.run(serve_with(ingress[0]))


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
