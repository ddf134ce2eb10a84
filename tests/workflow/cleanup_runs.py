"""Runs a function as a workflow, and reports which of its calls are executed."""

import flowactor as fa
from flowactor.workflow.steps.stopped_calls import WAIT_STEP
from tests.workflow.driver import Driver

CODE = {}


class Declined(fa.NonRetryableError):
    pass


@fa.step
async def do(what: str) -> None:
    if what == "declined":
        raise Declined(what)


@fa.workflow
async def calls(name: str) -> object:
    return await CODE[name]()


def started(code, **options) -> Driver:
    CODE[code.__qualname__] = code
    return Driver(calls, code.__qualname__, **options)


def pending(driver: Driver) -> list[str]:
    return [
        "wait" if step.name == WAIT_STEP else do.signature.decode(step.arguments)[0][0]
        for step in driver.steps.values()
    ]


def finished(driver: Driver) -> list[str]:
    """Run to the end, and return the completed calls. Those named "hangs" never complete."""
    done = []
    while driver.ended is None:
        calls = dict(zip(driver.steps, pending(driver), strict=True))
        if key := next((key for key, what in calls.items() if what != "hangs"), None):
            done.append(calls[key])
            driver.execute(key)
        else:
            driver.fire()
    return done
