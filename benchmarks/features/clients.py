"""The cases of the two Python clients, and of the workflow code that they start."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from datetime import timedelta

from apps import weather
from apps.weather import LIVE, Logbook, Station, reading

import flowactor as fa
from features import data
from features.bench import Bench, case


def workflow_case(title: str, size: int, workflow: object, *arguments: object) -> None:
    @case("workflow", title, size)
    def execute(bench: Bench, size: int) -> None:
        with bench.timed():
            bench.client.execute(workflow, size, *arguments)


workflow_case("N async steps in a row", 50, weather.survey)
workflow_case("N `def` steps in a row", 50, weather.plain_survey)
workflow_case("N steps in a row, each with a deadline", 50, weather.survey_with_deadlines)
workflow_case("N gathered steps", 100, weather.wide_survey)
workflow_case("N steps behind a semaphore", 100, weather.limited_survey)
workflow_case("N cancel scopes", 1000, weather.scopes, 0)
workflow_case("N cancel scopes, 30 calls deep", 1000, weather.scopes, 30)
workflow_case("N gathered children", 50, weather.network)
workflow_case("N gathered timers", 100, weather.naps)
workflow_case("N stream values from workflow code", 100, weather.announce)
workflow_case("N stream values from a step", 500, weather.broadcast.run)


@case("workflow", "N updates of an actor in a row", 30)
def updates_from_a_workflow(bench: Bench, size: int) -> None:
    with bench.timed():
        bench.client.execute(weather.report_to_station, bench.new_id(), size)


@case("sync client", "N runs in a row", 30)
def runs(bench: Bench, size: int) -> None:
    with bench.timed():
        for number in range(size):
            bench.client.execute(weather.measure.run, number)


@case("sync client", "a run that takes and returns N readings", 500)
def large_value(bench: Bench, size: int) -> None:
    with bench.timed():
        data.large_value(bench, size)


@case("sync client", "N signals in a row", 50)
def signals(bench: Bench, size: int) -> None:
    run = bench.client.start(Logbook.run)
    with bench.timed():
        for number in range(size):
            run.signal(Logbook.note, reading(number))


@case("sync client", "N updates in a row", 50)
def updates(bench: Bench, size: int) -> None:
    run = bench.client.start(Logbook.run)
    with bench.timed():
        for number in range(size):
            run.update(Logbook.add, reading(number))


@case("sync client", "a query that returns N readings", 100)
def query(bench: Bench, size: int) -> None:
    run = bench.client.get_handle(bench.shared(data.signals, size))
    with bench.timed():
        assert len(run.query(Logbook.everything)) == size


@case("sync client", "the history of N steps", 100)
def history(bench: Bench, size: int) -> None:
    run = bench.client.get_handle(bench.shared(data.steps, size))
    with bench.timed():
        assert len(run.history()) > size


@case("sync client", "reading a stream of N values", 500)
def stream(bench: Bench, size: int) -> None:
    run = bench.client.get_handle(bench.shared(data.stream, size))
    with bench.timed():
        assert len(list(run.stream(LIVE))) == size


@case("sync client", "listing N runs", 100)
def listing(bench: Bench, size: int) -> None:
    prefix = bench.shared(data.open_runs, size)
    with bench.timed():
        assert len(list(bench.client.select(id_prefix=prefix))) == size


@case("sync client", "a signal to each of N selected runs", 50)
def bulk(bench: Bench, size: int) -> None:
    prefix = data.open_runs(bench, size)
    with bench.timed():
        assert bench.client.select(id_prefix=prefix).signal(Logbook.close) == size


@case("sync client", "an actor stores N entries", 200)
def storing(bench: Bench, size: int) -> None:
    with bench.timed():
        data.station(bench, size)


@case("sync client", "an actor reads N entries", 200)
def scanning(bench: Bench, size: int) -> None:
    station = bench.client.get_actor(Station, bench.shared(data.station, size))
    with bench.timed():
        station.query(Station.warmest)


@case("sync client", "an actor pops N entries", 200)
def draining(bench: Bench, size: int) -> None:
    station = bench.client.get_actor(Station, data.station(bench, size))
    with bench.timed():
        station.update(Station.drain)


@case("sync client", "creating N schedules", 20)
def creating_schedules(bench: Bench, size: int) -> None:
    data.schedules(bench, 0)
    with bench.timed():
        data.schedules(bench, size)


@case("sync client", "listing N schedules", 20)
def listing_schedules(bench: Bench, size: int) -> None:
    data.schedules(bench, size)
    with bench.timed():
        assert len(bench.client.schedules.list()) == size


@case("sync client", "a backfill of N runs", 30)
def backfill(bench: Bench, size: int) -> None:
    schedules, name = bench.client.schedules, bench.new_id()
    schedules.put(data.schedule(name, cron="0 12 * * *", overlap="allow_all"))
    done = bench.client.select(attributes={"schedule": name}, status="completed")
    with bench.timed():
        schedules.backfill(name, weather.BEGINNING, weather.BEGINNING + timedelta(days=size))
        deadline = time.monotonic() + 120
        while done.count() < size:
            assert time.monotonic() < deadline
            time.sleep(0.02)
    schedules.delete(name)


def at_once(bench: Bench, size: int, call: Callable[[fa.Client, int], Awaitable[object]]) -> None:
    async def main() -> None:
        async with fa.connect(bench.address) as client:
            await client.status()
            with bench.timed():
                await asyncio.gather(*(call(client, number) for number in range(size)))

    asyncio.run(main())


@case("async client", "N runs at once", 100)
def runs_at_once(bench: Bench, size: int) -> None:
    at_once(bench, size, lambda client, number: client.execute(weather.measure.run, number))


@case("async client", "N signals to one run at once", 100)
def signals_at_once(bench: Bench, size: int) -> None:
    name = bench.client.start(Logbook.run).id
    at_once(bench, size, lambda client, n: client.get_handle(name).signal(Logbook.note, reading(n)))


@case("async client", "N updates with a step, to one run at once", 50)
def updates_at_once(bench: Bench, size: int) -> None:
    name = bench.client.start(Logbook.run).id
    at_once(bench, size, lambda client, n: client.get_handle(name).update(Logbook.calibrate, n))


@case("async client", "N updates of one actor at once", 50)
def one_actor(bench: Bench, size: int) -> None:
    name = bench.new_id()
    at_once(bench, size, lambda c, n: c.get_actor(Station, name).update(Station.store, n, 1))


@case("async client", "a signal to each of N new actors at once", 50)
def many_actors(bench: Bench, size: int) -> None:
    name = bench.new_id()
    at_once(bench, size, lambda c, n: c.get_actor(Station, f"{name}{n}").signal(Station.note, n))


@case("async client", "N readers of a stream of 50 values", 20)
def readers(bench: Bench, size: int) -> None:
    name = bench.shared(data.stream, 50)

    async def read(client: fa.Client, _: int) -> None:
        assert len([each async for each in client.get_handle(name).stream(LIVE)]) == 50

    at_once(bench, size, read)
