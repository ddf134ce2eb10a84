"""With ``keys="keep"``, a call has the same idempotency key as in its previous execution."""

from collections import defaultdict
from contextlib import suppress
from itertools import pairwise, product

import pytest
import trio

import flowactor as fa
from flowactor.client.forks.attended import begin_forks, with_matching
from flowactor.machine.level import KEPT_KEYS
from tests.cluster.harness import cluster

ERRORS: dict[str, type[Exception]] = {}
KEYS: dict[str, list[str]] = defaultdict(list)
SECONDS: dict[str, float] = {}
ONCE = fa.RetryPolicy(maximum_attempts=1)


async def _transfer(name: str, _time_ns: int = 0) -> None:
    KEYS[name].append(fa.step_info().idempotency_key)
    await trio.sleep(SECONDS.get(name, 0))
    if name in ERRORS:
        raise ERRORS[name](name)


transfer = fa.step(name="transfer", retry=ONCE)(_transfer)
transfer_remotely = fa.step(name="transfer_remotely", retry=ONCE, on="gpu")(_transfer)


@fa.step(retry=ONCE)
async def transfer_both() -> None:
    for name in ("ann", "bob"):
        await fa.compute("transfer", _transfer, name)


@fa.step
async def note(_name: str) -> None: ...


async def for_each(names, function) -> None:
    """Continue after errors, and raise them at the end."""
    errors = []
    for name in names:
        try:
            await function(name)
        except (TimeoutError, fa.WorkflowFailed) as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("some have failed", errors)


def child(shape: str, name: str = "bob"):
    return fa.execute_child(payments, shape, name, id=f"{fa.workflow_info().workflow_id}/{name}")


async def in_sequence(name: str) -> None:
    await transfer("ann")
    await transfer(name)


async def child_with_cleanup(name: str) -> None:
    try:
        await child("single")
    finally:
        await note(name)


async def continued(name: str) -> None:
    fa.continue_as_new(payments, "sequence", name)


async def compensated(name: str) -> None:
    async with fa.saga() as saga:
        await saga.step(transfer, name, undo=note)


async def handled(name: str) -> None:
    with suppress(TimeoutError):
        await transfer(name)
    await transfer("dan")


async def shared_by_branches(_name: str) -> None:
    names, errors = iter(("bob", "ann", "cid", "dan", "eve")), []

    async def branch() -> None:
        try:
            await for_each(names, transfer)
        except ExceptionGroup as group:
            errors.extend(group.exceptions)

    await fa.gather(branch(), branch())
    if errors:
        raise ExceptionGroup("some have failed", errors)


NAMES = ("ann", "bob", "cid", "dan")
RESUMED = {
    "single": transfer,
    "sequence": in_sequence,
    "checkpoints": lambda _: transfer_both(),
    "gather": lambda _: fa.gather(*map(transfer, NAMES)),
    "batch": lambda _: for_each(NAMES, transfer),
    "timestamps": lambda _: for_each(("bob", "dan"), lambda name: transfer(name, fa.time_ns())),
    "continued": continued,
    "child": lambda _: child("single"),
    "child with work": lambda _: child("sequence"),
    "child with cleanup": child_with_cleanup,
    "grandchild": lambda _: child("child"),
    "children": lambda _: fa.gather(child("single"), child("single", "dan")),
}
SHAPES = RESUMED | {
    "remote": transfer_remotely,
    "compensated": compensated,
    "handled": handled,
    "branches": shared_by_branches,
    "later child": lambda _: for_each(("bob", "dan"), lambda name: child("single", name)),
}


@fa.workflow
async def payments(shape: str, name: str = "bob") -> None:
    await SHAPES[shape](name)


APP = fa.App([payments, transfer_remotely])


@pytest.fixture(autouse=True)
def two_time_out():
    KEYS.clear()
    SECONDS.clear()
    ERRORS.update(bob=TimeoutError, dan=TimeoutError)


async def failed(starting):
    run = await starting
    await run.wait()
    await trio.sleep(0.3)  # for the children that it cancels
    assert (await run.describe()).status is fa.RunStatus.FAILED
    return run


def choices_seen(name: str = "bob") -> tuple[str, ...]:
    """Whether each execution had the key of the previous one. No two people may share a key."""
    distinct = [key for keys in KEYS.values() for key in set(keys)]
    assert len(distinct) == len(set(distinct))
    return tuple("keep" if first == second else "new" for first, second in pairwise(KEYS[name]))


@pytest.mark.long
@pytest.mark.parametrize("shape", RESUMED)
async def test_each_retry_gets_the_keys_that_it_asks_for(tmp_path, autojump_clock, shape):
    """This holds for a retry of a retry, whatever the earlier retries have chosen."""
    async with cluster(tmp_path, APP, 1) as nodes:
        for first, second in product(("keep", "new"), repeat=2):
            KEYS.clear()
            run = await failed(nodes.client(1).start(payments, shape))
            for keys in (first, second, "keep"):
                run = await failed(run.fork(keys=keys))
            assert choices_seen() == (first, second, "keep")
            assert choices_seen("dan") in ((), choices_seen())


async def test_keys_survive_other_ids_and_the_deletion_of_the_origin(tmp_path, autojump_clock):
    """With several groups, these ids belong to different groups."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed(nodes.client(1).start(payments, "sequence"))
        for name in "abcd":
            origin, run = run, await failed(run.fork(id=name, keys="keep"))
            await origin.delete()
        with pytest.raises(fa.InvalidInput, match="must be 'keep' or 'new'"):
            await run.fork(keys=True)
    assert choices_seen() == ("keep",) * 4


@pytest.mark.long
@pytest.mark.parametrize("selects_children", [False, True])
@pytest.mark.parametrize("shape", ["batch", "grandchild"])
async def test_a_bulk_retry_keeps_keys(tmp_path, autojump_clock, shape, selects_children):
    """A child that would start again is retried, even if it is not selected."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        await failed(client.start(payments, shape, id="top", attributes={"top": "yes"}))
        ERRORS.clear()
        await client.search("status=failed" if selects_children else "top=yes").fork(keys="keep")
        await client.get_handle("top").result()
    assert choices_seen() == ("keep",)


@pytest.mark.long
async def test_a_key_follows_its_call_into_another_branch(tmp_path, autojump_clock):
    """The branches share the items, so the timing decides which of them pays Dan."""
    async with cluster(tmp_path, APP, 1) as nodes:
        SECONDS.update(bob=1, ann=2, cid=0.1, dan=5)
        run = await failed(nodes.client(1).start(payments, "branches"))
        for seconds in (3, 0):
            SECONDS.update(bob=seconds)
            run = await failed(run.fork(keys="keep"))
    assert choices_seen() == choices_seen("dan") == ("keep", "keep")


@pytest.mark.long
@pytest.mark.parametrize("first", ["keep", "new"])
async def test_a_later_repair_finds_the_key_of_a_handled_failure(tmp_path, autojump_clock, first):
    """The first retry has only copied that failure."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed(nodes.client(1).start(payments, "handled"))
        run = await failed(run.fork(keys=first))
        await failed(run.fork(keys="keep", repair=transfer))
    assert (choices_seen(), choices_seen("dan")) == (("keep",), (first, "keep"))


@pytest.mark.long
@pytest.mark.parametrize(("shape", "before"), [("compensated", None), ("sequence", "transfer#0")])
async def test_calls_that_start_from_scratch_get_new_keys(
    tmp_path, autojump_clock, caplog, shape, before
):
    """The bank would take them for the refunded or completed payment."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed(nodes.client(1).start(payments, shape))
        await failed(run.fork(before, keys="keep"))
    assert set(choices_seen() + choices_seen("ann")) == {"new"}
    assert ("does not resume transfer#1" in caplog.text) == bool(before)


@pytest.mark.long
async def test_a_retry_that_would_lose_a_key_is_refused(tmp_path, autojump_clock):
    """A later child or another fork has the key. The retry that the error suggests keeps it."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        run = await failed(client.start(payments, "single"))
        await failed(run.fork(id="other", keys="new"))
        with pytest.raises(fa.InvalidInput, match="its fork has used other idempotency keys"):
            await run.fork(keys="keep")
        KEYS.clear()
        run = await failed(client.start(payments, "later child", id="top"))
        ERRORS.clear()
        with pytest.raises(fa.InvalidInput, match=r"'top/dan'.*Retry the child first"):
            await run.fork(keys="keep")
        await client.get_handle("top/dan").fork(keys="keep")
        await (await run.fork(keys="keep")).result()
    assert choices_seen() == choices_seen("dan") == ("keep",)


@pytest.mark.long
@pytest.mark.parametrize("shape", ["single", "child", "timestamps"])
async def test_warnings(tmp_path, autojump_clock, caplog, shape):
    """They report unrequested new keys after an unknown outcome, and new arguments for old keys."""
    async with cluster(tmp_path, APP, 1) as nodes:
        for keys, error in product((None, "new", "keep"), (TimeoutError, fa.NonRetryableError)):
            ERRORS.update(bob=error)
            KEYS.clear()
            caplog.clear()
            run = await failed(nodes.client(1).start(payments, shape))
            await failed(run.fork(keys=keys))
            assert choices_seen() == (keys or "new",)
            assert ("new idempotency keys" in caplog.text) == (not keys and error is TimeoutError)
            has_changed = (keys, shape) == ("keep", "timestamps")
            assert ("other arguments than before" in caplog.text) == has_changed


@pytest.mark.long
@pytest.mark.parametrize("level", [7, KEPT_KEYS - 1])
async def test_an_older_cluster_refuses_to_keep_keys(tmp_path, autojump_clock, level):
    """It never falls back to new keys, but accepts a request for them."""
    async with cluster(tmp_path, APP, 1, level=level) as nodes:
        client = nodes.client(1)
        run = await failed(client.start(payments, "single"))
        refusal = rf'keys="new"\) needs level {KEPT_KEYS}'
        with pytest.raises(fa.Refused, match=refusal):
            await with_matching(None, lambda how: run.fork(matching=how, keys="keep"))
        with pytest.raises(fa.Refused, match=refusal):
            await begin_forks(client.select(), None, keys="keep")
        assert await client.select().fork(keys="new") == 1
        await trio.sleep(1)
    assert choices_seen() == ("new",)
