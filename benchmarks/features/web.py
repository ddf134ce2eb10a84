"""The cases of the HTTP API and of the dashboard."""

from collections.abc import Callable

from apps import weather

from features import data
from features.bench import Bench, case

READING = {
    "sensor": "00000000-0000-0000-0000-000000000007",
    "taken": "2020-01-01T00:07:00Z",
    "celsius": "0.7",
    "sky": "rain",
    "place": "Tromsø",
    "gusts": [1.5, 2.25],
}


def posts_case(title: str, route: str) -> None:
    @case("HTTP API", title, 30)
    def post(bench: Bench, size: int) -> None:
        name = bench.client.start(weather.Logbook.run).id
        with bench.http() as request, bench.timed():
            for _ in range(size):
                request(f"/api/workflows/Logbook/{route}?id={name}", {"reading": READING})


posts_case("N signals in a row", "signals/note")
posts_case("N updates in a row", "updates/add")


@case("HTTP API", "a run that takes and returns N readings", 500)
def large_value(bench: Bench, size: int) -> None:
    name = bench.new_id()
    with bench.http() as request, bench.timed():
        request(f"/api/workflows/echo/start?id={name}", {"readings": [READING] * size})
        request(f"/api/workflows/echo/result?id={name}&wait=60")


def get_case(title: str, size: int, make: Callable[[Bench, int], str], path: str) -> None:
    """``path`` has a place for what ``make`` returns."""

    @case("HTTP API" if path.startswith("/api") else "dashboard", title, size)
    def get(bench: Bench, size: int) -> None:
        address = path.format(bench.shared(make, size), size=size)
        with bench.http() as request, bench.timed():
            request(address)


get_case("reading a stream of N values", 500, data.stream, "/api/stream?id={}&name=live")
get_case("listing N runs", 100, data.open_runs, "/api/runs?q=id_prefix={}&limit={size}")
get_case("a search that matches N runs", 100, data.open_runs, "/?q=id_prefix={}")
get_case("a run with N steps", 100, data.steps, "/run?id={}")
get_case("a run with N children", 50, data.children, "/run?id={}")
get_case("a run with N signals", 100, data.signals, "/run?id={}")
get_case("a run with N stream values", 500, data.stream, "/run?id={}")
get_case("a run that takes and returns N readings", 500, data.large_value, "/run?id={}")
get_case("the history of N steps", 100, data.steps, "/history?id={}")
get_case("an actor with N entries", 200, data.station, "/run?id=Station/{}")


@case("dashboard", "N schedules", 20)
def schedules(bench: Bench, size: int) -> None:
    data.schedules(bench, size)
    with bench.http() as request, bench.timed():
        request("/schedules")
