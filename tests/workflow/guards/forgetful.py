"""A workflow that forgets an ``await`` in many different ways."""

import flowactor as fa
from flowactor.levels import MISUSE_IS_EXPLAINED
from tests.workflow.driver import Driver
from tests.workflow.flows import echo


@fa.workflow
class Forgets:
    """Each method forgets one ``await``, in the line that says so."""

    def __init__(self) -> None:
        self.log: list[int] = []

    async def run(self, how: str) -> str:
        await echo(0)
        await getattr(self, how)()
        return "went on"

    async def last(self) -> None:
        echo(1)  # here

    async def before_a_step(self) -> None:
        echo(1)  # here
        await echo(2)

    async def before_a_timer(self) -> None:
        echo(value=1)  # here
        await fa.sleep(1)

    async def in_a_loop(self) -> None:
        for number in range(3):
            echo(number)  # here

    async def in_a_variable(self) -> None:
        result = echo(1)  # noqa: F841  # here
        await echo(2)

    async def as_a_result(self) -> object:
        return echo(1)  # here

    async def as_a_condition(self) -> None:
        if echo(1):  # here
            self.log.append(1)

    async def negated(self) -> None:
        self.log.append(not echo(1))  # here

    async def in_a_branch(self) -> None:
        async with fa.open_nursery() as nursery:
            nursery.start_soon(self.last)

    async def in_a_nursery(self) -> None:
        async with fa.open_nursery():
            echo(1)  # here

    async def in_a_helper(self) -> None:
        self.help()

    def help(self) -> None:
        echo(1)  # here

    async def by_a_signal(self) -> None:
        await fa.wait_condition(lambda: bool(self.log))

    @fa.signal
    def remind(self) -> None:
        echo(1)  # here


WAYS = [name for name, value in vars(Forgets).items() if callable(value) and name[:2] != "__"]
WAYS = [name for name in WAYS if name not in {"run", "help", "remind"}]


def ended(how: str, level: int = MISUSE_IS_EXPLAINED) -> Driver:
    driver = Driver(Forgets, how, level=level)
    driver.execute()
    if how == "by_a_signal":
        driver.signal(Forgets.remind)
    while driver.ended is None:
        driver.execute() if driver.steps else driver.fire()
    return driver
