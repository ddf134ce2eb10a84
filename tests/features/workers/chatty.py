"""A workflow that logs from every kind of place."""

import trio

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


@fa.step(process=True)
def fails_in_process(name: str) -> None:
    fa.logger.info("last words of %s", name)
    raise OSError(name)


@fa.step(on="cpu")
async def fails_on_worker(name: str) -> None:
    fa.logger.info("last words of %s", name)
    raise OSError(name)


@fa.step(start_to_close=1)
async def hangs(name: str) -> None:
    fa.logger.info("last words of %s", name)
    await trio.sleep_forever()


@fa.workflow
async def doomed() -> None:
    await fa.gather(fails_in_process("a"), fails_on_worker("b"), hangs("c"), hangs("d"))


app = fa.App([chatty, doomed, on_worker, fails_on_worker])
