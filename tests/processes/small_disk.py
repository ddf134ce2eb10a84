"""Fills a real small disk several times, and cleans it up as the manual says.

``unshare -rm python -m tests.processes.small_disk FOLDER SEED`` mounts a tmpfs at the folder.
"""

import os
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from random import Random

import flowactor as fa


@fa.step
def render(size: int) -> bytes:
    return os.urandom(size)


@fa.workflow
async def render_pages(size: int) -> None:
    for _ in range(5):
        await render(size)


@fa.workflow
async def keep_rendering(size: int, at_once: int) -> None:
    while True:
        with suppress(fa.FlowactorError):
            await fa.gather(*(fa.execute_child(render_pages, size) for _ in range(at_once)))


def wait_until_full(client: fa.sync.Client) -> None:
    for _ in range(2400):
        kinds = [problem.kind for problem in client.status().problems]
        if "disk_full" in kinds:
            assert kinds == ["disk_low", "disk_full"], kinds
            return
        time.sleep(0.05)
    raise AssertionError("the disk has not become full")


def main(folder: str, seed: int) -> None:
    random = Random(seed)
    volume = f"size={random.choice((100, 150, 300))}m"
    subprocess.run(["mount", "-t", "tmpfs", "-o", volume, "tmpfs", folder], check=True)
    app = fa.App([keep_rendering, render_pages])
    config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True, drain=0)
    with fa.sync.Node(app, config) as node:
        for _ in range(3):
            load = (random.choice((50_000, 200_000, 1_000_000)), random.choice((1, 10, 50)))
            run = node.client.start(keep_rendering, *load)
            wait_until_full(node.client)
            time.sleep(1)
            assert shutil.disk_usage(folder).free > 2**20, (volume, load)
            run.terminate()
            node.client.search("type=render_pages").terminate()
            node.client.search("type=render_pages").delete()
            node.client.start(render_pages, 1).result(30)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
