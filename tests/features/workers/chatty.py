"""A workflow that logs from every kind of place."""

import flowactor as fa


@fa.step
async def in_loop() -> None:
    fa.logger.debug("too low")
    fa.logger.info("in a %s", "step")


@fa.step(process=True)
def in_process() -> None:
    fa.logger.debug("too low")
    fa.logger.info("in a %s", "process")
    fa.logger.warning("for everybody")


@fa.step(on="cpu")
async def on_worker() -> None:
    fa.logger.info("on a worker")


@fa.workflow
async def chatty(where: str) -> None:
    fa.logger.info("in the workflow", exc_info=KeyError("why"))
    await {"loop": in_loop, "process": in_process, "worker": on_worker}[where]()
    fa.logger.warning("for everybody")


app = fa.App([chatty, on_worker])
