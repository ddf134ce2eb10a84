"""Runs, actors and schedules that several cases read. Each function returns an id or a prefix."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from apps import weather

import flowactor as fa
from features.bench import Bench


def in_parallel(function: Callable[[int], object], count: int) -> None:
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(function, range(count)))


def finished(bench: Bench, workflow: object, *arguments: object) -> str:
    bench.client.execute(workflow, *arguments, id=(name := bench.new_id()))
    return name


def steps(bench: Bench, count: int) -> str:
    return finished(bench, weather.limited_survey, count)


def children(bench: Bench, count: int) -> str:
    return finished(bench, weather.network, count)


def stream(bench: Bench, count: int) -> str:
    return finished(bench, weather.broadcast.run, count)


def large_value(bench: Bench, count: int) -> str:
    return finished(bench, weather.echo.run, [weather.reading(n) for n in range(count)])


def signals(bench: Bench, count: int) -> str:
    run = bench.client.start(weather.Logbook.run, id=bench.new_id())
    in_parallel(lambda number: run.signal(weather.Logbook.note, weather.reading(number)), count)
    return run.id


def open_runs(bench: Bench, count: int) -> str:
    prefix = bench.new_id()
    in_parallel(lambda n: bench.client.start(weather.Logbook.run, id=f"{prefix}{n}"), count)
    return prefix


def station(bench: Bench, count: int) -> str:
    name = bench.new_id()
    bench.client.get_actor(weather.Station, name).update(weather.Station.store, 0, count)
    return name


def schedule(name: str, **options: object) -> fa.Schedule:
    return fa.Schedule(name, fa.call(weather.measure.run, 1), timezone="Europe/Oslo", **options)


def schedules(bench: Bench, count: int) -> None:
    """Leave exactly so many schedules in the cluster, because pages and commands list them all."""
    existing = {each.name for each in bench.client.schedules.list()}
    wanted = {f"leap-{number}" for number in range(count)}
    for name in existing - wanted:
        bench.client.schedules.delete(name)
    for name in wanted - existing:
        bench.client.schedules.put(schedule(name, cron="30 2 29 FEB *"))
