"""The app of bench_features.py: weather stations that report their readings.

Its values are dataclasses with dates, decimals, enums, UUIDs and non-ASCII text, which no other
benchmark passes. It uses only the API of the previous release, so that the two can be compared.
"""

import enum
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import flowactor as fa

DAY = 86_400
BEGINNING = datetime(2020, 1, 1, tzinfo=UTC)


class Sky(enum.Enum):
    CLEAR = "clear"
    RAIN = "rain"


@dataclass(frozen=True)
class Reading:
    sensor: UUID
    taken: datetime
    celsius: Decimal
    sky: Sky
    place: str
    gusts: tuple[float, ...]
    remark: str | None = None


def reading(number: int) -> Reading:
    taken, celsius = BEGINNING + timedelta(minutes=number), Decimal(number % 400) / 10
    return Reading(UUID(int=number), taken, celsius, Sky.RAIN, f"Tromsø {number}", (1.5, 2.25))


LIVE = fa.Stream("live", Reading)


@fa.step
async def measure(number: int) -> Reading:
    return reading(number)


@fa.step
def measure_plainly(number: int) -> Reading:
    return reading(number)


@fa.step
def broadcast(count: int) -> None:
    for number in range(count):
        LIVE.send(reading(number))


@fa.step
def echo(readings: list[Reading]) -> list[Reading]:
    return readings


@fa.workflow
async def survey(count: int) -> None:
    for number in range(count):
        await measure(number)


@fa.workflow
async def plain_survey(count: int) -> None:
    for number in range(count):
        await measure_plainly(number)


@fa.workflow
async def wide_survey(count: int) -> None:
    await fa.gather(*(measure(number) for number in range(count)))


@fa.workflow
async def limited_survey(count: int) -> None:
    sensors = fa.Semaphore(8)

    async def measure_in_turn(number: int) -> None:
        async with sensors:
            await measure(number)

    await fa.gather(*(measure_in_turn(number) for number in range(count)))


@fa.workflow
async def survey_with_deadlines(count: int) -> None:
    for number in range(count):
        with fa.fail_after(DAY):
            await measure(number)


@fa.workflow
async def scopes(count: int, depth: int) -> None:
    """Enter cancel scopes, below so many nested calls."""
    if depth:
        await scopes(count, depth - 1)
        return
    for _ in range(count):
        with fa.CancelScope():
            pass


@fa.workflow
async def network(count: int) -> None:
    await fa.gather(*(fa.execute_child(measure.run, number) for number in range(count)))


@fa.workflow
async def naps(count: int) -> None:
    await fa.gather(*(fa.sleep(0.01 + number / 100_000) for number in range(count)))


@fa.workflow
async def announce(count: int) -> None:
    for number in range(count):
        LIVE.send(reading(number))
        await fa.checkpoint()


@fa.workflow
class Logbook:
    def __init__(self) -> None:
        self.readings: list[Reading] = []
        self.is_closed = False

    async def run(self) -> int:
        await fa.wait_condition(lambda: self.is_closed)
        return len(self.readings)

    @fa.signal
    def note(self, reading: Reading) -> None:
        self.readings.append(reading)

    @fa.update
    def add(self, reading: Reading) -> int:
        self.readings.append(reading)
        return len(self.readings)

    @fa.update
    async def calibrate(self, number: int) -> Reading:
        return await measure(number)

    @fa.query
    def everything(self) -> list[Reading]:
        return self.readings

    @fa.signal
    def close(self) -> None:
        self.is_closed = True


@fa.actor
@dataclass
class Station:
    name: str
    readings: fa.Map[int, Reading] = field(default_factory=fa.Map)

    @fa.update
    def store(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.readings[number] = reading(number)

    @fa.signal
    def note(self, number: int) -> None:
        self.readings[number] = reading(number)

    @fa.update
    def drain(self) -> None:
        while self.readings:
            self.readings.popitem()

    @fa.query
    def warmest(self) -> Decimal:
        return max(each.celsius for each in self.readings.values())


@fa.workflow
async def report_to_station(name: str, count: int) -> None:
    for number in range(count):
        await fa.get_actor(Station, name).update(Station.store, number, 1)


SURVEYS = [survey, plain_survey, wide_survey, limited_survey, survey_with_deadlines]
OTHERS = [scopes, network, naps, announce, report_to_station, Logbook, Station]
app = fa.App([*SURVEYS, *OTHERS, measure, broadcast, echo])
