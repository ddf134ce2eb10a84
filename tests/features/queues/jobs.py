"""Workflows and queues that these tests share."""

import datetime as dt

import flowactor as fa

Span = tuple[float, float]


@fa.workflow
class Job:
    async def run(self, seconds: float = 1) -> Span:
        """When it began and ended."""
        began = fa.time_ns() / 1e9
        await fa.sleep(abs(seconds))
        if seconds < 0:
            raise ValueError("as ordered")
        return began, fa.time_ns() / 1e9


@fa.workflow
class Echo:
    """Its parameters are named like options of a start."""

    async def run(self, queue: str, key: str = "", priority: int = 0) -> tuple[str, float]:
        return queue + key * priority, fa.time_ns() / 1e9

    @fa.signal
    def poke(self) -> None:
        pass


@fa.workflow
class Stamp:
    """JSON has no form of its own for these parameters."""

    async def run(self, day: dt.date, data: bytes) -> str:
        return f"{day:%d} {data.decode()}"


@fa.workflow
class Laps:
    async def run(self, left: int) -> float:
        await fa.sleep(1)
        if left:
            fa.continue_as_new(self.run, left - 1)
        return fa.time_ns() / 1e9

    @fa.query
    def ping(self) -> bool:
        return True


@fa.workflow
class Parent:
    async def run(self, count: int) -> list[Span]:
        return list(await fa.gather(*(fa.execute_child(Job.run, queue="q") for _ in range(count))))


@fa.step
async def nothing() -> None:
    pass


@fa.workflow
class Caller:
    async def run(self) -> None:
        await nothing.options(queue="q", key="acme")()


@fa.workflow
class Report:
    async def run(self, seconds: float = 0) -> str:
        try:
            await fa.sleep(seconds)
        except fa.Cancelled:
            with fa.CancelScope(shield=True):
                await fa.sleep(10)
            raise
        return f"{fa.scheduled_time():%d %H:%M} {seconds:g}"


def app_with(*schedules, release=0, **limits):
    queues = [fa.Queue("q", **limits)]
    return fa.App(
        [Job, Caller, Echo, Laps, Parent, Report, Stamp],
        queues=queues,
        schedules=schedules,
        release=release,
    )


def most_at_once(spans):
    return max(sum(began <= at < ended for began, ended in spans) for at, _ in spans)


app = app_with(concurrency=3, per_key=1)
