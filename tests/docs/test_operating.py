"""Every procedure in ``docs/operating`` works as it is written, with real processes."""

import json
import re
import shutil
import sys
from contextlib import closing
from functools import wraps

import httpx
import pytest

import flowactor as fa
from tests.docs.blocks import DOCS, ROOT, save_files
from tests.docs.procedures import PATIENCE_SECONDS, Operator, parse, procedures
from tests.waiting import until

FOLLOWED: set[str] = set()
ELSEWHERE = {
    "upgrades.md#upgrading-from-an-older-release": (
        5,
        "tests/processes/test_upgrade_cold.py::test_two_nodes_of_a_killed_cluster_have_everything",
    ),
    "security.md#switching-a-running-cluster-to-tls": (
        4,
        "tests/processes/test_change_to_tls.py::test_a_cluster_changes_to_tls_without_stopping",
    ),
}
"""Procedures without commands that need a test of their own, with their numbers of steps."""
BACKUPS = "backups.md#"
"""``tests/cli/test_backup.py`` runs all commands of this page, against an S3 server."""
ORDER = json.dumps({"order_id": "o", "item": "tea", "amount": 1})


def follows(*sections):
    """Make a test fail unless it runs every command and step of these sections."""
    FOLLOWED.update(sections)

    def decorate(test):
        @wraps(test)
        def following(operator, **fixtures):
            test(operator, **fixtures)
            assert operator.left == [], "the pages have commands or steps that this test omits"

        following.sections = sections
        return pytest.mark.long(pytest.mark.processes(pytest.mark.timeout(300)(following)))

    return decorate


@pytest.fixture
def operator(request, tmp_path, starter):
    with closing(Operator(tmp_path, starter, request.function.sections)) as made:
        yield made


def test_every_procedure_has_a_test():
    """A new section with commands or numbered steps needs a test in this file that follows it."""
    in_backups = {name for name in procedures() if name.startswith(BACKUPS)}
    assert set(procedures()) == FOLLOWED | set(ELSEWHERE) | in_backups
    for section, (steps, test) in ELSEWHERE.items():
        path, name = test.split("::")
        assert (len(procedures()[section].steps), procedures()[section].commands) == (steps, {})
        if not (ROOT / "PKG-INFO").exists():  # a source distribution lacks the tests of upgrades
            assert f"def {name}(" in (ROOT / path).read_text()


def test_procedures_are_recognized():
    """Blocks, inline commands and steps count. Output, comments and mere names do not."""
    page = "# A\n`flowactor node`\n## B c\n1. Run `flowactor resume ID`.\n\n"
    page += "   ```console\n   $ flowactor status\n   fine\n   ```\n## D\n```sh\n# x\nls # y\n```\n"
    found = parse(page)
    assert found["b-c"].commands == {"flowactor status": "fine\n", "flowactor resume ID": ""}
    assert (list(found), len(found["b-c"].steps)) == (["b-c", "d"], 1)
    assert found["d"].commands == {"ls": ""}


def place_orders(operator, address="127.0.0.1:7401", count=6):
    with operator.connect(address) as client:
        names = [f"order-{number}" for number in range(1, count + 1)]
        for name in names:
            client.start_json("ProcessOrder", ORDER, id=name)
    return names


def confirm(operator, address, orders, **options):
    with operator.connect(address, **options) as client:
        for run in map(client.get_handle, orders):
            run.signal("approve")
            assert run.result(PATIENCE_SECONDS) == "confirmed"


def await_voters(operator, address, voters):
    """Wait until these nodes are the only members, and vote in all groups."""
    with operator.connect(address) as client:

        def is_complete():
            view = client.cluster.view(everywhere=True)
            nodes = {tuple(node.node for node in view.nodes)}
            return nodes | {group.voters for group in view.groups} == {voters} and not view.moves

        until(is_complete)


def node_command(data, address, *options):
    return f"flowactor node --app orders:app --data {data} --listen {address} {' '.join(options)}"


def await_ready(operator, address):
    operator.type(f"flowactor health --connect {address} --ready --wait 80").wait()


@follows(
    "cluster.md#starting-a-cluster",
    "cluster.md#rolling-restarts",
    "cluster.md#adding-and-removing-nodes",
    "cluster.md#if-a-removal-is-refused",
    "cluster.md#groups",
    "cluster.md#the-data-directory",
    "upgrades.md#upgrading",
    "upgrades.md#keeping-the-option-of-going-back",
)
def test_the_life_of_a_cluster(operator):
    """Its runs survive a rolling restart, changes of groups, and nodes that come and go."""
    nodes = {number: operator.start(f"--data data-{number}") for number in (1, 2, 3)}
    orders = place_orders(operator)
    await_voters(operator, "127.0.0.1:7401", (1, 2, 3))
    assert "6 runs open" in operator.run("flowactor status")

    operator.run("level hold")
    operator.step("Install the new")  # tests/processes/test_upgrade.py mixes real versions
    operator.step("If your workflow code changes")
    operator.run("flowactor check")
    operator.step("Do a [rolling restart]")
    operator.step("Wait until the node is safe")
    operator.run_as_shown("--safe-to-stop")
    operator.step("Stop the node")
    nodes[1].stop()
    refusal = operator.run("--safe-to-stop", {"7401": "7402", " --wait 300": ""}, code=6)
    assert "would lose its majority: node 1 does not answer" in refusal
    query = operator.command("sqlite3")
    if shutil.which("sqlite3"):
        assert "order-1|ProcessOrder|running" in operator.type(query).wait()
    nodes[1] = operator.type(nodes[1].command)
    operator.step("Wait until it has caught up")
    operator.run_as_shown("--ready")
    operator.step("Upgrade your clients")
    assert "held at level" in operator.run("flowactor status")
    operator.run("level release")

    operator.run("new_group_after_seconds")
    operator.run("groups settings")
    operator.type("flowactor groups settings balanced=0").wait()  # moving slots takes too long
    operator.run("groups split")
    assert re.search(r"(?m)^2 +active", operator.run("groups list"))
    operator.run("groups drain")
    operator.run("members transfer")

    nodes[4] = operator.type(node_command("data-4", "127.0.0.1:7404", "--join 127.0.0.1:7401"))
    await_ready(operator, "127.0.0.1:7404")
    operator.run("--group GROUP", {"NODE": "3", "GROUP": "1"})
    operator.type("flowactor members add 3 --group 1").wait()
    operator.run_as_shown("members remove 4")
    nodes[4].wait()
    await_voters(operator, "127.0.0.1:7401", (1, 2, 3))
    nodes[3].kill()
    with operator.connect() as client:
        until(lambda: client.status().nodes[2].liveness != "alive")
    operator.run_as_shown("members remove 3")
    # It hears of its removal from the others, and then remembers it.
    for text in ("was taken out of the cluster", "was permanently removed from the cluster"):
        removed = operator.type(nodes[3].command)
        removed.wait(code=4)
        assert text in removed.said()
    confirm(operator, "127.0.0.1:7401", orders)


def start_together(operator):
    """Start three nodes with the command for ``--peers``."""
    return [
        operator.start("--peers", {"data-1 --listen 127.0.0.1:7401": own})
        for own in (f"data-{n} --listen 127.0.0.1:740{n}" for n in (1, 2, 3))
    ]


@follows(
    "cluster.md#starting-all-nodes-together",
    "backups.md#copying-the-data-directories",
    "troubleshooting.md#moving-to-new-addresses",
    "troubleshooting.md#a-lost-cluster",
)
def test_a_cluster_is_lost_and_moved(operator):
    """It starts from copies, loses one disk and grows, moves to new addresses, and loses two."""
    nodes = start_together(operator)
    orders = place_orders(operator)
    await_voters(operator, "127.0.0.1:7401", (1, 2, 3))
    operator.step("Stop all nodes.")
    for node in nodes:
        node.stop()
    operator.step("Copy the data directory")
    for n in (1, 2, 3):
        shutil.copytree(operator.folder / f"data-{n}", operator.folder / f"copy-{n}")
        shutil.rmtree(operator.folder / f"data-{n}")
        (operator.folder / f"copy-{n}").rename(operator.folder / f"data-{n}")
    operator.step("Start the nodes once")
    nodes = [operator.type(node.command) for node in nodes]
    confirm(operator, "127.0.0.1:7401", [orders.pop()])

    operator.step("**Stop all nodes**")
    for node in nodes:
        node.kill()
    shutil.rmtree(operator.folder / "data-1")
    operator.step("Copy the remaining directories")
    operator.step("Run `restore`")
    operator.run("restore data-2 data-3", {"data-3": "data-3 --dry-run"})
    assert "removed from the cluster: node 1." in operator.run("restore data-2 data-3")
    operator.step("Copy the directories back")
    nodes[1:] = [operator.type(node.command).serving() for node in nodes[1:]]
    operator.step("Add new nodes")
    nodes[0] = operator.type(node_command("data-1", "127.0.0.1:7401", "--join 127.0.0.1:7402"))
    await_voters(operator, "127.0.0.1:7402", (2, 3, 4))
    confirm(operator, "127.0.0.1:7401", orders[:2])

    for node in nodes:
        node.stop()
    operator.run("--addresses")
    nodes = [
        operator.start("--listen 10.1.0.1", {"data-1": f"data-{n}", "0.1:": f"0.{n}:"})
        for n in (1, 2, 3)
    ]
    await_voters(operator, "10.1.0.1:7400", (2, 3, 4))
    confirm(operator, "10.1.0.3:7400", orders[2:4])

    for node in nodes:
        node.kill()
    operator.run("restore data-2 data-3", {"data-2 ": ""})
    operator.type(nodes[2].command).serving()
    operator.type(node_command("new", "10.1.0.1:7400", "--join 10.1.0.3:7400")).serving()
    confirm(operator, "10.1.0.1:7400", orders[4:])


@follows("sizing.md#using-several-cores", "sizing.md#machines")
def test_a_node_with_four_cores(operator):
    """Its processes are one machine, which says what the setting needs."""
    operator.environment["FLOWACTOR_CONNECT"] = operator.local("127.0.0.1:7400")
    # The supervisor repeats the command line, so the command needs an interpreter of its own.
    node = operator.type(f"exec {sys.executable} -m {operator.command('--cores 4')}").serving()
    confirm(operator, "127.0.0.1:7400", place_orders(operator, "127.0.0.1:7400"))
    status = "flowactor status --json"
    until(lambda: json.loads(operator.type(status).wait())["runs_unchecked"] == 0)
    operator.run("failures=1")
    assert "single machine; failures=1 needs 3 machines" in operator.run("flowactor status")
    node.stop()


@follows("deploy.md#rolling-deployments-with-empty-disks", "deploy.md#kubernetes")
def test_a_rolling_deployment_with_empty_disks(operator):
    """All nodes are replaced. Then all stop at once, and the last one has everything."""
    addresses = [f"10.0.0.{number}:7400" for number in range(1, 7)]
    peers = ",".join(addresses[:3])
    nodes = [
        operator.type(node_command(f"data-{n}", addresses[n], "--leave --peers", peers))
        for n in range(3)
    ]
    operator.environment["FLOWACTOR_CONNECT"] = operator.local(addresses[5])
    orders = place_orders(operator, addresses[0])
    for step in ("Start a new node", "Wait until it has copied", "stop an old node"):
        operator.step(step)
    for n in range(3, 6):
        changes = {"10.0.0.4:7400": addresses[n], peers: ",".join(addresses[n - 3 : n])}
        nodes.append(operator.start("--leave", changes | {"--data data": f"--data data-{n}"}))
        operator.run("--ready", {"10.0.0.4:7400": addresses[n]})
        nodes[n - 3].stop()
    operator.run("members remove NODE", {"NODE": "1"})
    await_voters(operator, addresses[5], (4, 5, 6))
    confirm(operator, addresses[5], orders[:3])

    for node in nodes[3:]:
        node.terminate()
    codes = [node.process.wait(PATIENCE_SECONDS) for node in nodes[3:]]
    assert sorted(codes) == [0, 0, 4]
    last = 3 + codes.index(4)
    operator.type(nodes[last].command).serving()
    confirm(operator, addresses[last], orders[3:])


@follows(
    "troubleshooting.md#troubleshooting",
    "troubleshooting.md#a-run-is-parked",
    "troubleshooting.md#a-run-kills-its-node",
    "tracing.md#spans",
    "metrics.md#monitoring",
)
def test_a_run_that_kills_its_node_is_found_and_resumed(operator):
    """The metrics and ``show`` report the parked run, which finishes once its code is fixed."""
    source = operator.folder / "orders.py"
    fixed = source.read_text()
    source.write_text(fixed.replace("return STOCK", "__import__('os')._exit(9)\n    return STOCK"))
    operator.environment["FLOWACTOR_CONNECT"] = operator.local("127.0.0.1:7400")
    node = operator.start("--metrics")
    place_orders(operator, "127.0.0.1:7400", count=1)
    signal = operator.type("flowactor signal order-1 approve")
    for _ in range(3):
        node.wait(code=9)
        node = operator.type(node.command)
    signal.kill()
    node.serving()
    scrape = operator.command("curl")
    if shutil.which("curl"):
        until(lambda: "flowactor_runs_parked 1" in operator.type(scrape).wait())
    until(lambda: "status    parked" in operator.run("show order-1 --limit"))
    operator.step("Fix the code")
    node.stop()
    source.write_text(fixed)
    operator.type(node.command).serving()
    operator.step("Run `flowactor resume")
    operator.run("resume ID", {"ID": "order-1"})
    with operator.connect("127.0.0.1:7400") as client:
        assert client.get_handle("order-1").result(PATIENCE_SECONDS) == "confirmed"
    assert "completed" in operator.run("show ID", {"ID": "order-1"})


@follows("dashboard.md#dashboard", "dashboard.md#controlling-access", "deploy.md#deployment")
def test_the_dashboard_and_its_certificates(operator):
    """The page is served, tokens make it ask for a login, and a browser can get a certificate."""
    address = operator.local("http://127.0.0.1:7480")
    with httpx.Client(base_url=address, trust_env=False, timeout=60) as browser:
        node = operator.start("--web")
        assert "flowactor" in browser.get("/").raise_for_status().text
        node.stop()
        token = re.search(r"flowactor_\w+", operator.run("cert token bob"))[0]
        operator.start("--web 127.0.0.1:7480 --tokens")
        assert browser.get("/", follow_redirects=True).url.path == "/login"
        form = {"form_token": browser.cookies["flowactor_form"], "token": token}
        assert "bob · operator" in browser.post("/login", data=form, follow_redirects=True).text
    for kind in ("authority", "node", "client"):
        operator.run(f"cert {kind}")
    operator.run("cert browser", {"DIR": "certs/admin"})
    assert (operator.folder / "certs/admin/browser.p12").exists()


@follows(
    "security.md#security",
    "security.md#tokens",
    "security.md#renew",
    "security.md#revoke",
    "deploy.md#workers",
)
def test_the_life_of_certificates(operator):
    """A running node accepts renewed certificates and a new authority, and refuses revoked ones."""
    folder, address = operator.folder, "10.0.0.1:7400"
    operator.environment["FLOWACTOR_CONNECT"] = operator.local(address)
    for kind in ("authority", "node", "client certs/alice", "client certs/worker"):
        operator.run(f"cert {kind}")
    operator.start("--tls certs/n1").stop()
    token = re.search(r"flowactor_\w+", operator.run("cert token"))[0]
    rest = f"--tls certs/n1 --listen {address} --data data --app orders:app"
    operator.start("--tokens tokens", {"...": rest})
    operator.run("FLOWACTOR_TOKEN", {"flowactor_5f...": token, "office": "alice"})
    assert "alice" in operator.run("cert show")
    operator.run("cert renew certs/n1")
    operator.run("flowactor status")

    def trust(*authorities):
        bundle = "".join((folder / each / "ca.crt").read_text() for each in authorities)
        for directory in ("certs/n1", "certs/alice"):
            (folder / directory / "ca.crt").write_text(bundle)

    def is_accepted():
        try:
            tls = folder / "certs/alice"
            with fa.sync.connect(operator.local(address), tls=tls, connect_timeout=1) as client:
                return bool(client.status())
        except fa.FlowactorError:
            return False

    operator.step("Create a new authority")
    operator.type("flowactor cert authority new").wait()
    trust("ca", "new")
    operator.step("Run `flowactor cert renew")
    operator.run("--authority new", {"--from ca": "--from ca certs/n1 certs/alice"})
    operator.step("Remove the old authority")
    trust("new")
    until(is_accepted)

    shutil.rmtree(folder / "ca")
    (folder / "new").rename(folder / "ca")
    operator.run("cert revoke certs/alice")
    operator.run("cert revoke --name")
    operator.run("for node in", {"n1 n2 n3": "n1", "scp": "cp", "$node:certs/": "certs/$node/"})
    until(lambda: not is_accepted())


@follows(
    "encryption.md#turning-on-encryption",
    "encryption.md#rotating-keys",
    "encryption.md#retiring-a-key",
    "encryption.md#if-a-key-is-missing",
)
def test_the_life_of_a_key(operator):
    """Runs outlive a rotation, and a key that was removed too early only parks them."""
    operator.run("add keys.json k1")
    operator.run("use keys.json k1")
    node = operator.start("--keys", {"--data data": "--data data --listen 127.0.0.1:7401"})
    orders = place_orders(operator, count=1)

    operator.step("Add a key")
    operator.run("add keys.json k2")
    operator.run("import node2.json")
    operator.step("Check that every node")
    status = operator.run("flowactor status")
    assert re.search(r"(?m)^1 +k1 +k1, k2", status)
    assert "problems" not in status
    operator.step("Put the key in use")
    operator.run("use keys.json k2")

    operator.run("backup create")
    assert re.search(r"(?m) k1(, k2)?$", operator.run("backup list"))
    operator.run("keys remove")
    node.stop()
    operator.type(node.command).serving()
    with operator.connect() as client:
        run = client.get_handle(orders[0])
        run.signal("approve")
        until(lambda: "key_missing" in [each.kind for each in client.status().problems])
        operator.run("import keys.json node2.json")
        assert run.result(PATIENCE_SECONDS) == "confirmed"


@follows("troubleshooting.md#full-disk")
def test_finished_runs_are_deleted_to_free_space(operator):
    """The command deletes them. ``tests/processes/test_small_disk.py`` fills a real disk."""
    operator.environment["FLOWACTOR_CONNECT"] = operator.local("127.0.0.1:7400")
    operator.type("flowactor node --app orders:app --data data --bootstrap").serving()
    place_orders(operator, "127.0.0.1:7400", count=1)
    operator.type("flowactor signal order-1 approve").wait()
    with operator.connect("127.0.0.1:7400") as client:
        client.get_handle("order-1").result(PATIENCE_SECONDS)
        operator.run("delete --where", {"completed": "completed --yes"})
        assert client.search("id_prefix=order-").count() == 0


@follows("growing.md#add-two-machines", "growing.md#go-back-to-one-machine")
def test_an_embedded_node_grows_to_three_machines_and_back(operator):
    """Its open runs survive the growth, the loss of the first machine, and the way back."""
    save_files(DOCS / "operating/growing.md", operator.folder)
    (operator.folder / "my_workflows.py").write_text("from orders import app\n")
    program = operator.folder / "service.py"
    program.write_text(operator.local(program.read_text()))
    admin = operator.folder / "certs/admin"

    def serve(command, data="data"):
        server = f"exec {sys.executable} -m uvicorn --host 127.0.0.1 --port 0"
        service = operator.type(f"NODE_DATA={data} {command.replace('uvicorn', server)}")
        until(lambda: "startup complete" in service.stderr.read_text())
        return service

    def stop(service):
        service.terminate()
        service.process.wait(PATIENCE_SECONDS)

    first = serve("uvicorn service:web")
    orders = place_orders(operator, "127.0.0.1:7400")
    operator.step("Take a [backup]")
    operator.run("backup create")
    operator.step("Create [certificates]")
    for _ in range(5):
        operator.run("flowactor cert")
    operator.step("Restart the first service")
    stop(first)
    first = serve(operator.command("NODE_TLS=certs/n1"))
    operator.step("Start the service on the other")
    others = [serve(operator.command(f"NODE_TLS=certs/n{n}"), f"data-{n}") for n in (2, 3)]
    operator.step("Wait until both")
    operator.run_as_shown("--safe-to-stop")
    first.kill()
    confirm(operator, "10.0.0.3:7400", orders[:3], tls=admin)
    operator.step("Set `NODE_JOIN=10.0.0.2:7400`")
    first = serve(f"NODE_JOIN=10.0.0.2:7400 {operator.command('NODE_TLS=certs/n1')}")
    await_ready(operator, "10.0.0.1:7400 --tls certs/admin")

    operator.step("Take both machines out")
    assert operator.local("10.0.0.3:7400") in operator.run("members list")
    operator.step("Remove their nodes")
    operator.run("members remove 3")
    operator.run("members remove 2")
    operator.step("Restart the remaining")
    for service in (*others, first):
        stop(service)
    serve(operator.command("uvicorn service:web"))
    confirm(operator, "127.0.0.1:7400", orders[3:])
