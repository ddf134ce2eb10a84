"""A run stores only what is new in its large values, and every reader sees them in full."""

import pytest
import trio

import flowactor as fa
from flowactor.levels import DELTAS
from flowactor.machine.history import HISTORY
from flowactor.testing.replay import replay_histories
from tests.cluster.harness import cluster
from tests.released.recordings import recording

SIZE = 5000


def text(letter):
    """Texts differ only in the middle, where no shortcut looks."""
    return "x" * (SIZE // 2) + letter + "y" * (SIZE // 2)


@fa.step
async def rewrite(given: str) -> str:
    return text(chr(ord(given[SIZE // 2]) + 1))


@fa.step
async def letters(number: int, first: str, second: str = "") -> str:
    return f"{number}{first[SIZE // 2]}{second[SIZE // 2 : SIZE // 2 + 1]}"


@fa.workflow
class Editor:
    def __init__(self) -> None:
        self.is_approved = False

    async def run(self, a: str, note: str) -> list[str]:
        b = await rewrite(a)
        c = await rewrite(b)
        seen = list(await fa.gather(letters(1, c), letters(2, b, c), letters(3, c, c)))
        seen.append(await letters(4, text("z")))
        await fa.wait_condition(lambda: self.is_approved)
        return [*seen, await letters(5, b), note]

    @fa.signal
    def approve(self) -> None:
        self.is_approved = True


@fa.workflow
async def rounds(given: str, left: int) -> str:
    first = await rewrite(given)
    for number in range(12):
        await letters(number, first)
    return fa.continue_as_new(rounds, first, left - 1) if left else first


APP = fa.App([Editor, rounds])
RESULT = ["1c", "2bc", "3cc", "4z", "5b", "note"]


def copies(c, run, number=1):
    """How often each text is in the stored history."""
    group = c.node(number).groups[1]
    group.hand_over_rows()
    stored = b"".join(row[-1] for row in group.state.scan(HISTORY.name, (run.run_id,)))
    return {letter: stored.count(text(letter).encode()) for letter in "abcz"}


async def arguments(run):
    return [each.payload for each in await run.history() if each.kind == "step_scheduled"]


async def edit(c):
    run = await c.client(1).start(Editor.run, text("a"), "note", id="editor")
    await run.signal(Editor.approve)
    await run.result()


values_before_deltas = recording(APP, level=DELTAS - 1, name="values_before_deltas")(edit)


async def check_edited(c, stored):
    run = c.client(1).get_handle("editor", workflow=Editor.run)
    assert await run.result() == RESULT
    assert list(copies(c, await run.describe()).values()) == stored
    found = [[x for x in "abcz" if text(x).encode() in each] for each in await arguments(run)]
    assert list(map("".join, found)) == ["a", "b", "c", "bc", "c", "z", "b"]
    replay_histories(APP, [await run.export()]).check()


async def test_recorded_values_are_not_stored_again(tmp_path, autojump_clock):
    """Only the input is stored whole, and readers do not notice."""
    async with cluster(tmp_path, APP, 1) as c:
        await edit(c)
        await check_edited(c, [1, 0, 0, 0])
        assert c.node(1)._parts.replicas.writer.statistics().bytes < 3 * SIZE


async def test_values_from_before_deltas_read_the_same(tmp_path, autojump_clock):
    """Each of them was stored whole."""
    async with values_before_deltas.upgraded(tmp_path) as c:
        await check_edited(c, [2, 4, 5, 1])


@pytest.mark.long
async def test_standbys_new_owners_and_forks_see_whole_arguments(tmp_path, autojump_clock):
    """Each compares the recorded arguments with those of its code, and would park the run."""
    async with cluster(tmp_path, APP, 3) as c:
        run = await c.client(1).start(Editor.run, text("a"), "note", id="edit")
        await trio.sleep(2)
        before = await arguments(run)
        c.kill(owner := c.owner(run))
        run = c.client(c.running[0] if c.running[0] != owner else c.running[1]).get_handle("edit")
        await run.signal(Editor.approve)
        assert await run.result() == RESULT
        await c.dead(owner)
        await c.start(owner)
        await c.converge()
        run = c.client(owner).get_handle("edit")
        assert (await arguments(run))[:-1] == before
        fork = await run.fork(before="letters", id="fork")
        await fork.signal(Editor.approve)
        assert await fork.result() == RESULT


@pytest.mark.long
async def test_continue_as_new_keeps_no_base(tmp_path, autojump_clock):
    """The new history has its own input, and nothing of the earlier ones."""
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(rounds, text("a"), 2)
        assert await run.result() == text("d")
        assert copies(c, run) == {"a": 0, "b": 0, "c": 1, "z": 0}
        replay_histories(APP, [await run.export()]).check()
