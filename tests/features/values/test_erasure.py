"""Whatever outlives a history contains only its own value, however it was derived."""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.codec.sealing import HEAD, Sealer, is_delta
from flowactor.errors import UnsealError
from flowactor.limits import ACTOR_HISTORY_ROWS
from flowactor.machine.history import HISTORY
from flowactor.machine.rows.history import whole_row
from flowactor.machine.rows.schema import all_tables
from flowactor.security.keys import Keys
from tests.cluster.harness import cluster
from tests.codec.sealers import RING

SEALING = pytest.mark.parametrize(
    ("ring", "compress"),
    [(None, False), (RING, False), (None, True)],
    ids=["plain", "encrypted", "compressed"],
)
RECORD = re.compile(rb"<(\d+)>(?=[0-9a-f]{4})")  # encrypted bytes can contain "<7>" by chance


def record(number):
    return f"<{number}>{Random(number).randbytes(30).hex()}"


def edited(records, seed):
    """Remove, replace, insert and append records, so that the list may shrink or grow."""
    rng, records = Random(seed), list(records)
    for number in range(rng.randint(1, 3)):
        at = rng.choice((0, len(records) - 1, rng.randrange(len(records))))
        new = [record(1000 * seed + 100 * number + n) for n in range(rng.choice((0, 1, 1, 40)))]
        records[at : at + rng.choice((0, 1, 1, 5))] = new
    return records


def numbers(records):
    return {int(each) for each in RECORD.findall("".join(records).encode())}


FIRST = [record(number) for number in range(150)]


def version(seed, count):
    records = FIRST
    for turn in range(count):
        records = edited(records, seed + turn)
    return records


def readable(data, sealer):
    """The numbers of all records that somebody with the keys could find in these bytes."""
    texts, starts = [data], [found.start() for found in re.finditer(re.escape(HEAD), data)]
    for start in starts:
        size_at = data.index(b"\x80\x5a", start + len(HEAD)) + 2
        end = size_at + 4 + int.from_bytes(data[size_at : size_at + 4])
        with suppress(UnsealError):  # a delta and the head of parts do not open alone
            texts.append(sealer.open(data[start:end]))
    return {int(each) for text in texts for each in RECORD.findall(text)}


def stored_records(c):
    group, found = c.node(1).groups[1], set()
    group.hand_over_rows()
    for table in (each.name for each in all_tables()):
        for row in group.state.scan(table):
            cells = whole_row(group.state, row) if table == HISTORY.name else row
            for cell in cells:
                found |= readable(cell, group.sealer) if isinstance(cell, bytes) else set()
    return found


@fa.step
async def edit(records: list[str], seed: int) -> list[str]:
    return await fa.compute("edit", edited, records, seed)


@fa.step
async def load() -> list[str]:
    return FIRST


@fa.workflow
async def redact(seed: int) -> list[str]:
    return edited(await edit(await load(), seed), seed + 1)


@fa.workflow
async def publish(seed: int) -> int:
    return len(await fa.execute_child(redact, seed, id="child"))


@fa.workflow
async def renew(seed: int, records: list[str] | None = None, left: int = 3) -> None:
    if left:
        variable = await fa.variable("records", [""])
        await variable.set(records or await load())
        await variable.set(records := await edit(records or await load(), seed))
        await fa.sleep(1)
        fa.continue_as_new(renew, seed + 1, records, left - 1)


@fa.actor
@dataclass
class File:
    key: str
    records: list[str] = field(default_factory=FIRST.copy)

    @fa.update
    async def change(self, seed: int) -> None:
        self.records = await edit(self.records, seed)

    @fa.update
    async def touch(self, number: int) -> list[str]:
        self.records = await edit_nothing([*self.records[:-1], self.records[-1] + "."])
        return self.records if number < 0 else []


@fa.step
async def edit_nothing(records: list[str]) -> list[str]:
    return await fa.compute("copy", list, records)


APP = fa.App([publish, redact, renew, File])


@pytest.mark.long
@SEALING
async def test_results_and_next_inputs(tmp_path, autojump_clock, ring, compress):
    """Once a history is gone, only the records of the values that outlive it can be found."""
    async with cluster(tmp_path, APP, 1, ring=ring, compress=compress) as c:
        client = c.client(1)
        for seed in (10, 20):
            await (parent := await client.start(publish, seed)).result()
            await client.get_handle("child").delete()
            await trio.sleep(2)
            assert set(range(20, 30)) & stored_records(c)
            assert stored_records(c) <= numbers(version(seed, 2))
            await parent.delete()
            await (run := await client.start(renew, seed)).result()
            await trio.sleep(2)
            assert stored_records(c) <= numbers(version(seed, 3))
            await run.delete()


@pytest.mark.long
@SEALING
async def test_an_actor_forgets(tmp_path, autojump_clock, ring, compress):
    """Removed records disappear with the history rows that had them, although the list stays."""
    async with cluster(tmp_path, APP, 1, ring=ring, compress=compress) as c:
        file = c.client(1).get_actor(File, "customers")
        for seed in range(1, 9):
            await file.update(File.change, seed)
        for number in range(ACTOR_HISTORY_ROWS * 3 // 5):
            await file.update(File.touch, number)
        assert numbers(FIRST) - numbers(version(1, 8))
        assert stored_records(c) <= numbers(version(1, 8))
        assert numbers(await file.update(File.touch, -1)) == numbers(version(1, 8))


@pytest.mark.long
@pytest.mark.parametrize("compress", [False, True])
@pytest.mark.parametrize("ring", [None, RING], ids=["plain", "encrypted"])
def test_shared_parts_hold_only_the_new_value(ring, compress):
    """Generated versions open unchanged, reveal no earlier record, and share most bytes."""
    rng, new, total = Random(1), 0, 0
    sealer = Sealer(
        ring and Keys(ring), compress=compress, token_hex=lambda n: rng.randbytes(n).hex()
    )
    records = [record(number) for number in range(900)]
    stored = sealer.seal("".join(records).encode())
    for seed in range(1, 40):
        records = edited(records, seed)
        parts = sealer.seal_sharing(value := "".join(records).encode(), stored)
        stored = b"".join(stored[x.start : x.stop] if type(x) is range else x for x in parts)
        assert sealer.open(stored) == value == sealer.open(sealer.without_delta(stored))
        assert not is_delta(stored)
        assert readable(stored, sealer) <= numbers(records)
        new, total = new + sum(len(x) for x in parts if type(x) is bytes), total + len(stored)
    assert new < total / 5


def test_parts_cannot_be_reordered_or_dropped():
    """The digest in the first envelope covers all parts."""
    sealer = Sealer(compress=True)
    head, *parts = sealer.seal_sharing(Random(1).randbytes(9000), b"")
    for damaged in (parts[::-1], parts[:-1], [*parts, parts[0]], [head, *parts]):
        with pytest.raises(UnsealError):
            sealer.open(b"".join([head, *damaged]))
