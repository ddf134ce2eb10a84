"""A workflow whose second step fails until a file exists, and one that collects signals."""

from pathlib import Path

import flowactor as fa


@fa.step
def early(folder: str) -> None:
    with Path(folder, "early").open("a") as calls:
        calls.write(".")


@fa.step(retry=fa.FAIL_ON_ERROR)
def late(folder: str) -> None:
    Path(folder, "mended").stat()


@fa.workflow
class Batch:
    async def run(self, folder: str) -> None:
        await early(folder)
        await late(folder)


@fa.workflow
class Basket:
    def __init__(self) -> None:
        self.items: list[int] = []

    async def run(self) -> None:
        await fa.sleep(3600)

    @fa.signal
    def put(self, item: int) -> None:
        self.items.append(item)

    @fa.query
    def content(self) -> list[int]:
        return self.items


APP = fa.App([Batch, Basket])
