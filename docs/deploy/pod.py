"""Runs ``flowactor node`` as a pod of a StatefulSet. Unknown options are passed on to it.

All pods have one command line, and get the same SIGTERM for a restart and for a scale-down. This
script decides whether the node founds or joins the cluster, and whether it stops or leaves. It
delays a stop while the other nodes would lose their majority.
"""

import argparse
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

FLOWACTOR = [sys.executable, "-m", "flowactor"]
NOT_SAFE = 6  # the exit code of "flowactor health --safe-to-stop"


def parse_options() -> tuple[argparse.Namespace, list[str]]:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("--pod", required=True, help="name of this pod, such as flowactor-0")
    add("--address", required=True, help="HOST:PORT of each pod, with {} for its ordinal")
    add("--service", required=True, help="HOST:PORT of the pods that are ready")
    add("--founders", required=True, type=int, help="number of pods that found the cluster")
    add("--leave-seconds", required=True, type=float, help="time to hand over all data")
    add("--wait-seconds", default=0, type=float, help="time to wait until it is safe to stop")
    add("--account", required=True, type=Path, help="directory of the service account")
    add("--data", required=True, type=Path, help="data directory, below the root of the volume")
    pod, others = parser.parse_known_args()
    pod.set, _, ordinal = pod.pod.rpartition("-")
    pod.ordinal, pod.own = int(ordinal), pod.address.format(ordinal)
    return pod, others


def log(message: str) -> None:
    print(json.dumps({"event": "pod", "message": message}), file=sys.stderr, flush=True)


def ask(address: str, *command: str) -> dict | None:
    """The answer of a command, or None if it fails."""
    whole = [*FLOWACTOR, *command, "--json", "--connect", address]
    done = subprocess.run(whole, capture_output=True, text=True, check=False)  # noqa: S603
    if done.returncode:
        log(f"{' '.join(command)}: {(done.stderr or done.stdout).strip()}")
        return None
    return json.loads(done.stdout)


def resolves(address: str) -> bool:
    try:
        return bool(socket.getaddrinfo(address.rpartition(":")[0], None))
    except OSError as error:
        log(f"waiting for the name of {address}: {error}")
        return False


def membership(pod: argparse.Namespace) -> list[str] | None:
    """The options for a first start, or None if it is too early to tell. A founder that lost its
    volume joins like any new node.

    Pod 0 may have a restored backup, so the other pods found a cluster only if pod 0 is doing so.
    """
    may_found = pod.ordinal < pod.founders and not (pod.data / "joining").exists()
    if not may_found or ask(pod.service, "health", "--ready"):
        return ["--join", pod.service]
    if pod.ordinal > 0:
        first = pod.address.format(0)
        if (known := ask(first, "members", "list")) is None:
            return None
        if any(node["state"] for node in known["nodes"]):  # it is empty until a cluster is founded
            return ["--join", f"{first},{pod.service}"]
    return ["--peers", ",".join(map(pod.address.format, range(pod.founders)))]


def replicas(pod: argparse.Namespace) -> int:
    """The number of pods that the StatefulSet should have."""
    namespace, token = ((pod.account / name).read_text().strip() for name in ("namespace", "token"))
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    trust = ssl.create_default_context(cafile=pod.account / "ca.crt")
    trust.verify_flags &= ~ssl.VERIFY_X509_STRICT  # authorities of older clusters lack key ids
    path = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/{pod.set}/scale"
    with closing(HTTPSConnection(host, port, timeout=5, context=trust)) as api:
        api.request("GET", path, headers={"Authorization": f"Bearer {token}"})
        answer = api.getresponse()
        if answer.status != 200:
            raise HTTPException(f"{path}: {answer.status} {answer.reason}")
        return json.load(answer)["spec"].get("replicas", 0)


def is_scaled_away(pod: argparse.Namespace) -> bool:
    """Fewer replicas than founders only pause the cluster. In doubt, the node stays a member."""
    try:
        return pod.ordinal >= pod.founders and pod.founders <= replicas(pod) <= pod.ordinal
    except (OSError, HTTPException, KeyError, ValueError) as error:
        log(f"the node stays a member, as the number of replicas is unknown: {error!r}")
        return False


def leave(pod: argparse.Namespace, node: subprocess.Popen) -> None:
    """Remove the node from the cluster. It exits once other nodes have all of its data."""
    deadline = time.monotonic() + pod.leave_seconds
    log("the node leaves the cluster")
    while node.poll() is None and time.monotonic() < deadline:
        health = ask(pod.own, "health")
        is_leaving = health and ask(pod.service, "members", "remove", str(health["node"]))
        with suppress(subprocess.TimeoutExpired):
            node.wait(deadline - time.monotonic() if is_leaving else 2)


def is_shutting_down(pod: argparse.Namespace) -> bool:
    """True if the StatefulSet was deleted, or scaled down so far that the cluster stops anyway."""
    try:
        return replicas(pod) < max(pod.founders, 3)
    except HTTPException:  # the API no longer knows the StatefulSet, or its service account
        return True
    except (OSError, KeyError, ValueError):
        return False


def wait_until_safe(pod: argparse.Namespace) -> None:
    """Keep the node running while its groups need it. A node that does not answer is of no use."""
    deadline = time.monotonic() + pod.wait_seconds
    check = [*FLOWACTOR, "health", "--safe-to-stop", "--connect", pod.own]
    while time.monotonic() < deadline and not is_shutting_down(pod):
        done = subprocess.run(check, capture_output=True, text=True, check=False)  # noqa: S603
        if done.returncode != NOT_SAFE:
            return
        log(done.stdout.strip())
        time.sleep(2)


def reap_orphans(node: subprocess.Popen) -> None:
    """As the first process of its container, this one inherits what steps leave behind."""
    flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
    while (ended := os.waitid(os.P_ALL, 0, flags)) and ended.si_pid != node.pid:
        os.waitpid(ended.si_pid, 0)


def main() -> int:
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    pod, others = parse_options()
    options = [] if (pod.data / "identity.db").exists() else None
    while options is None:
        # Without DNS, a new node would take a running cluster for a missing one, and found it.
        if resolves(pod.service) and resolves(pod.own):
            options = membership(pod)
        if options is None:
            time.sleep(1)
        if signals:
            return 0
    command = ["node", *others, "--data", str(pod.data), "--advertise", pod.own, *options]
    node = subprocess.Popen([*FLOWACTOR, *command])  # noqa: S603
    while node.poll() is None and not signals:
        reap_orphans(node)
        time.sleep(0.1)
    if signals and is_scaled_away(pod):
        leave(pod, node)
        if node.poll() == 0:  # a later pod with this volume joins as a new node
            pod.data.rename(f"{pod.data}.left-{time.time_ns()}")
    elif signals:
        wait_until_safe(pod)
    node.terminate()
    code = node.wait()
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
