"""A workflow whose second step fails until a file exists."""

from pathlib import Path

import flowactor as fa


@fa.step
def early(folder: str) -> None:
    with Path(folder, "early").open("a") as calls:
        calls.write(".")


@fa.step(retry=fa.RetryPolicy(maximum_attempts=1))
def late(folder: str) -> None:
    Path(folder, "mended").stat()


@fa.workflow
class Batch:
    async def run(self, folder: str) -> None:
        await early(folder)
        await late(folder)


APP = fa.App([Batch])
