"""Takes pictures of the dashboard: of each page, on a desktop and a phone, light and dark.

    python -m docs.images.take FOLDER

The documentation shows ``overview.png``, ``run.png`` and ``runs-dark.png``.
"""

import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import trio

import flowactor as fa
from docs.images.shop import Order, ProcessOrder, PublishProduct
from tests.processes.cluster import Cluster
from tests.processes.nodes import start_cold
from tests.processes.tab import Tab

PAGES = {
    "overview": ("/overview?period=1h", 640),
    "run": ("/run?id=order-7041", 826),
    "whole-run": ("/run?id=order-7043", 1700),
    "runs": ("/", 620),
    "failing": ("/run?id=order-7013", 800),
    "failed": ("/run?id=order-7016", 800),
    "graph": ("/run?id=publish-teapot", 900),
    "apply": ("/apply?action=cancel", 480),
    "cluster": ("/cluster", 520),
}


def fill(cluster: Cluster, client: fa.sync.Client) -> None:
    """Orders of all kinds. One waits for an approval, and loses its node while it is packed."""

    def order(number: int, cents: int) -> fa.sync.WorkflowHandle[str]:
        given = Order(str(number), "Tea House Ltd", {"teapot": 2, "cup": 12}, cents)
        return client.start(ProcessOrder.run, given, id=f"order-{number}")

    large = order(7041, 61_903)
    for number in range(6980, 7020):
        order(number, {7016: 0, 7011: 70_000, 7018: 80_000}.get(number, number))
        time.sleep(0.3)
    client.get_handle("order-7011").cancel("the customer ordered twice")
    owner = large.describe().owner
    large.signal(ProcessOrder.approve, "sales")
    next(e for e in large.events() if e.kind == "step_scheduled" and "invoice" in e.detail)
    cluster.nodes[owner].kill()
    large.result(timeout=60)
    client.start(PublishProduct.run, "teapot", id="publish-teapot")
    order(7043, 1903).result(timeout=60)
    trio.run(cluster.settle)


def main(pictures: Path, folder: Path) -> None:
    with closing(Cluster(folder, start_cold)) as cluster:
        for node in cluster.nodes.values():
            node.options = ["--web", "127.0.0.1:0", *node.options]
        cluster.start(app="docs.images.shop:app")
        trio.run(cluster.settle)
        with fa.sync.connect(",".join(cluster.addresses.values())) as client:
            fill(cluster, client)
        with Tab(folder / "browser") as tab:
            tab.command("Emulation.setScrollbarsHidden", hidden=True)
            for name, (path, height) in PAGES.items():
                tab.open(f"http://{cluster.nodes[1].ready['web']}{path}")
                for suffix, device in {
                    "": (1200, height, "light", 1.5),
                    "-dark": (1200, height, "dark", 1.5),
                    "-phone": (390, 1000, "light", 1),
                }.items():
                    tab.device(*device)
                    tab.settle()
                    tab.screenshot(pictures / f"{name}{suffix}.png")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(sys.argv[1]), Path(temporary))
