"""The command lines of the files in ``docs/deploy``, as real processes with TLS."""

import json
import re
import shutil
import subprocess
import sys
from contextlib import closing
from string import Template

import pytest
import yaml

import flowactor as fa
from flowactor.limits import STOP_SECONDS, TASK_DRAIN_SECONDS
from flowactor.security import Role
from tests.deploy.hosts import PATIENCE_SECONDS, ROOT, Hosts, kubernetes_api

pytestmark = pytest.mark.processes


def read(name: str) -> str:
    return (ROOT / "docs" / name).read_text().replace("\\\n", " ")


PAGE, DOCKERFILE = read("operating/deploy.md"), read("deploy/Dockerfile")
IMAGE = dict(re.findall(r"^([A-Z]+) (.*)", DOCKERFILE, re.MULTILINE))
IMAGE_VARIABLES = dict(pair.split("=") for pair in IMAGE["ENV"].split() if "$" not in pair)
UNIT = dict(re.findall(r"^(\w+)=(.*)", read("deploy/flowactor.service"), re.MULTILINE))
SET, NODES, SERVICE, *_ = yaml.safe_load_all(read("deploy/kubernetes.yml"))
POD = SET["spec"]["template"]["spec"]
[CONTAINER] = POD["containers"]
OPTIONS = dict(word.split("=") for word in CONTAINER["args"] if "=" in word)
WORKERS, SCALER = yaml.safe_load_all(read("deploy/workers.yml"))
WORKER_POD = WORKERS["spec"]["template"]["spec"]
[WORKER] = WORKER_POD["containers"]
WORKER_OPTIONS = dict(word.split("=") for word in WORKER["args"] if "=" in word)
[TRIGGER] = SCALER["spec"]["triggers"]

GPU_APP = """
import pathlib, time
import flowactor as fa

@fa.step(on="gpu")
def render() -> int:
    while not pathlib.Path("released").exists():
        time.sleep(0.02)
    return fa.step_info().attempt

app = fa.App([render])
"""


@pytest.fixture
def hosts(tmp_path):
    with closing(Hosts(tmp_path)) as made:
        yield made


@pytest.fixture
def admin(hosts):
    certs = hosts.certify(hosts.folder / "admin", Role.ADMIN)
    with fa.sync.connect(hosts.address(1), tls=certs) as client:
        yield client


def start_container(hosts, host, command, variables=()):
    *files, target = IMAGE["COPY"].split()
    for name in files:
        shutil.copy(ROOT / name, hosts.path(host, target))
    hosts.certify(hosts.path(host, "/certs"))
    variables = IMAGE_VARIABLES | dict(variables)
    hosts.processes[host] = hosts.spawn(host, command, IMAGE["WORKDIR"], variables)


def start_unit(hosts, host):
    shutil.copy(ROOT / "docs/examples/orders.py", hosts.path(host, UNIT["WorkingDirectory"]))
    hosts.certify(hosts.path(host, "/etc/flowactor/certs"))
    hosts.path(host, f"/var/log/{UNIT['LogsDirectory']}")
    cluster = re.search(r"^CLUSTER=(.*)", PAGE, re.MULTILINE)[1]
    command = Template(UNIT["ExecStart"]).substitute(HOST=f"10.0.0.{host}", CLUSTER=cluster)
    variables = dict([UNIT["Environment"].split("=")])
    hosts.processes[host] = hosts.spawn(host, command.split(), UNIT["WorkingDirectory"], variables)


def spawn_pods(hosts, api, *ordinals):
    variables = {each["name"]: each["value"] for each in CONTAINER["env"] if "value" in each}
    variables["KUBERNETES_SERVICE_HOST"] = "127.0.0.1"
    variables["KUBERNETES_SERVICE_PORT"] = str(api.server_port)
    for ordinal in ordinals:
        for name, content in api.account.items():
            (hosts.path(ordinal, OPTIONS["--account"]) / name).write_bytes(content)
        name = f"{SET['metadata']['name']}-{ordinal}"
        arguments = [word.replace("$(POD_NAME)", name) for word in CONTAINER["args"]]
        start_container(hosts, ordinal, CONTAINER["command"] + arguments, variables)


def start_pods(hosts, api, *ordinals):
    spawn_pods(hosts, api, *ordinals)
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        hosts.wait_probe(CONTAINER[probe]["httpGet"]["path"])


def place_orders(admin):
    order = json.dumps({"order_id": "o", "item": "tea", "amount": 1})
    return [admin.start_json("ProcessOrder", order).workflow_id for _ in range(8)]


def assert_confirmed(admin, orders):
    for run in map(admin.get_handle, orders):
        run.signal("approve")
        assert run.result(PATIENCE_SECONDS) == "confirmed"


@pytest.mark.long
def test_a_container_and_two_units_make_a_cluster(hosts, admin):
    """Their runs survive a restart of all, and a removed node ends with code 0."""

    def start():
        arguments = re.search(r"orders:1 (--advertise .*)", PAGE)[1].split()
        start_container(hosts, 1, json.loads(IMAGE["ENTRYPOINT"]) + arguments)
        start_unit(hosts, 2)
        start_unit(hosts, 3)
        hosts.wait_probe("/ready")

    start()
    check = json.loads(IMAGE["HEALTHCHECK"].partition("CMD")[2])
    assert hosts.spawn(1, check, IMAGE["WORKDIR"], IMAGE_VARIABLES).wait() == 0
    orders = place_orders(admin)
    hosts.stop(1, 2, 3)
    start()
    assert_confirmed(admin, orders)
    hosts.until(lambda: all(node.liveness == "alive" for node in admin.status().nodes))
    admin.cluster.remove(3)
    assert hosts.processes[3].wait(PATIENCE_SECONDS) == 0


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_stateful_set_is_founded_restarted_and_scaled(hosts, admin):
    """A restart keeps a member, a scale-down removes it, and a lost volume makes a new one. A pod
    that its groups need keeps running until another is back.
    """

    def members_are(*wanted):
        hosts.until(lambda: tuple(node.node for node in admin.status().nodes) == wanted)

    with kubernetes_api() as api:
        start_pods(hosts, api, 0, 1, 2)
        orders = place_orders(admin)
        api.replicas = 5
        start_pods(hosts, api, 3, 4)
        hosts.stop(4)
        start_pods(hosts, api, 4)
        members_are(1, 2, 3, 4, 5)

        api.replicas = 3
        hosts.stop(3, 4)
        members_are(1, 2, 3)

        hosts.stop(0)
        shutil.rmtree(hosts.path(0, "/data"))
        hosts.until(lambda: admin.status().nodes[0].liveness != "alive")
        hosts.processes[2].terminate()
        hosts.until(lambda: "is not safe to stop" in (hosts.folder / "2.log").read_text())
        api.replicas = 4
        assert hosts.passes(2, "/ready")
        needed = hosts.processes.pop(2)
        try:
            start_pods(hosts, api, 0)
        finally:
            hosts.processes[2] = needed
        hosts.stop(2)
        start_pods(hosts, api, 2)
        start_pods(hosts, api, 3)  # with the volume that it left behind
        api.replicas = 0
        hosts.stop(3)
        members_are(2, 3, 6, 7)
        assert_confirmed(admin, orders)


@pytest.mark.long
def test_a_worker_pod_is_wanted_and_finishes_its_steps_when_stopped(hosts, admin):
    """The autoscaler's gauge rises without any worker, and a scale-down interrupts no step."""
    series = re.fullmatch(r"sum\((\w+)\{job=.*,(label=.*)\}\).*", TRIGGER["metadata"]["query"])

    def wanted(slots):
        hosts.until(lambda: f"{series[1]}{{{series[2]}}} {slots}\n" in hosts.metrics(1))

    for host in (1, 2):
        (hosts.path(host, "/app") / "gpu.py").write_text(GPU_APP)
    node = [word.replace("orders:", "gpu:") for word in json.loads(IMAGE["ENTRYPOINT"])]
    start_container(hosts, 1, [*node, "--bootstrap"])
    hosts.wait_probe("/ready")
    runs = [admin.get_handle(admin.start_json("render", "[]").workflow_id) for _ in range(2)]
    wanted(2)

    hosts.certify(hosts.path(2, "/certs"), Role(re.search(r"certs/worker --role (\w+)", PAGE)[1]))
    variables = {each["name"]: each["value"] for each in WORKER["env"] if "value" in each}
    arguments = [word.replace("$(POD_NAME)", "pod-x") for word in WORKER["args"]]
    pod = hosts.processes[2] = hosts.spawn(2, WORKER["command"] + arguments, "/app", variables)
    hosts.until(lambda: [(w.name, w.running) for w in admin.workers().workers] == [("pod-x", 2)])
    wanted(2)
    pod.terminate()
    hosts.until(lambda: admin.workers().workers[0].is_draining)
    (hosts.path(2, "/app") / "released").touch()
    assert [run.result(PATIENCE_SECONDS) for run in runs] == [1, 1]
    assert pod.wait(PATIENCE_SECONDS) == 0
    wanted(0)


@pytest.mark.long
@pytest.mark.processes
def test_a_restored_stateful_set_becomes_ready(hosts, admin, tmp_path):
    """The other pods start first. They wait for the pod with the backup, and then join it."""
    config = fa.NodeConfig(data=tmp_path / "old", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([]), config) as old:
        old.client.variable("x", int).set(7)
        old.client.backup(str(tmp_path / "backups"))
    restore = ["flowactor", "backup", "restore", "../../backups", "--data", OPTIONS["--data"]]
    restoring = hosts.spawn(0, [*restore, "--advertise", hosts.address(0)], "/work", {})
    assert restoring.wait(60) == 0, hosts.logs()
    with kubernetes_api() as api:
        spawn_pods(hosts, api, 1, 2)
        for pod in (1, 2):
            hosts.until(lambda pod=pod: "members list" in (hosts.folder / f"{pod}.log").read_text())
        start_pods(hosts, api, 0)
        assert len(admin.status().nodes) == 3
        assert admin.variable("x", int).read().value == 7


def test_the_workers_agree_with_their_autoscaler_and_the_nodes():
    """Names, labels, slots, and enough time to drain."""
    assert SCALER["spec"]["scaleTargetRef"]["name"] == WORKERS["metadata"]["name"]
    assert TRIGGER["metadata"]["threshold"] == WORKER_OPTIONS["--slots"]
    assert f'label="{WORKER_OPTIONS["--label"]}"' in TRIGGER["metadata"]["query"]
    assert WORKER_OPTIONS["--connect"] == OPTIONS["--service"]
    assert WORKERS["spec"]["template"]["metadata"]["labels"] != SERVICE["spec"]["selector"]
    stop = int(WORKER_OPTIONS["--drain"]) + STOP_SECONDS
    assert WORKER_POD["terminationGracePeriodSeconds"] > stop
    assert f"secret generic {WORKER_POD['volumes'][0]['secret']['secretName']} " in PAGE


def test_the_files_agree_with_each_other():
    """Names, ports, and enough time to stop."""
    name, nodes = SET["metadata"]["name"], NODES["metadata"]["name"]
    assert (OPTIONS["--address"], SET["spec"]["serviceName"]) == (
        f"{name}-{{}}.{nodes}:7400",
        nodes,
    )
    assert OPTIONS["--service"] == f"{SERVICE['metadata']['name']}:7400"
    ports = {each["name"]: each["containerPort"] for each in CONTAINER["ports"]}
    for probe in (value for key, value in CONTAINER.items() if key.endswith("Probe")):
        assert OPTIONS["--metrics"].endswith(f":{ports[probe['httpGet']['port']]}")
    assert "--drain" not in OPTIONS  # it would also limit the wait for tasks
    stop = TASK_DRAIN_SECONDS + STOP_SECONDS
    for wait in ("--leave-seconds", "--wait-seconds"):
        assert POD["terminationGracePeriodSeconds"] > int(OPTIONS[wait]) + stop
    assert int(UNIT["TimeoutStopSec"]) > stop
    assert int(re.search(r"--stop-timeout (\d+)", PAGE)[1]) > stop
    for sources in re.findall(r"^COPY (\w.*) \S+$", DOCKERFILE, re.MULTILINE):
        assert all((ROOT / source).exists() for source in sources.split())


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd")
def test_systemd_accepts_the_unit(tmp_path):
    """It has no complaint, given a program that exists."""
    unit = tmp_path / "flowactor.service"
    text = (ROOT / "docs/deploy" / unit.name).read_text()
    unit.write_text(text.replace(UNIT["ExecStart"].split()[0], sys.executable))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, check=True)
    assert unit.name.encode() not in done.stderr
