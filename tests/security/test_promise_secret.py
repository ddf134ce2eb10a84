"""The token of a promise depends on a secret of the cluster, so a reader cannot compute it."""

from contextlib import closing

import pytest
import trio

import flowactor as fa
from flowactor.levels import SECRET_PROMISES
from flowactor.limits import LEVEL
from flowactor.machine.commands import CreatePromise
from flowactor.machine.events import RunStarted
from flowactor.machine.interaction.promises import token_of
from flowactor.security import Account, Role
from flowactor.workflow import Activated, Interpreter, RunInfo, replay
from tests.cluster.harness import cluster
from tests.security.access_checks import access


@fa.step
async def mail(token: str) -> None:
    pass


@fa.workflow
async def approve() -> bool:
    approval = fa.promise(bool)
    await mail(approval.token)
    return await approval


@fa.workflow
async def two_branches(is_swapped: bool) -> None:
    async def ask(is_late: bool) -> None:
        if is_late:
            await fa.sleep(0)
        await fa.promise(bool)

    async with fa.open_nursery() as nursery:
        nursery.start_soon(ask, is_swapped)
        nursery.start_soon(ask, not is_swapped)


APP = fa.App([approve, two_branches])
INFO = RunInfo("order", "ab" * 16, "approve", 1, 0)


def started(name, *arguments, level=SECRET_PROMISES):
    return RunStarted(APP.find(name, 1).run.encode(arguments, {}), level)


def first_commands(info, event, secret=""):
    """Run a workflow's first activation, as anybody can who has its code."""
    with closing(Interpreter(APP.find(info.workflow_type, 1), info)) as interpreter:
        interpreter.use_secret(secret)
        return interpreter.activate(0, [event]).commands


def keys_in(commands):
    return [each.key for each in commands if isinstance(each, CreatePromise)]


async def open_token(run):
    await trio.sleep(2)
    [promise] = (await run.describe()).calls.promises
    return promise.token


async def test_a_reader_cannot_compute_a_token(tmp_path, autojump_clock):
    """The workflow's code and the run's id yield only the digits that a reader sees anyway."""
    async with cluster(tmp_path, APP, 1) as group:
        run = await group.client(1).start(approve, id="order")
        token = await open_token(run)
        reader = fa.Client(access(group.node(1), account=Account("somebody", Role.READER)))
        view = await reader.get_handle("order").describe()
        info = RunInfo("order", view.run_id, "approve", 1, 0)
        [computed] = keys_in(first_commands(info, started("approve")))
        assert computed[:8] == token[:8]
        with pytest.raises(fa.NotFound):
            await group.client(1).resolve(token_of("order", computed), True)
        assert await group.client(1).resolve(token, True)
        assert await run.result() is True


async def test_the_secret_is_in_no_view_history_or_log(tmp_path, autojump_clock):
    """Not even an operator is shown it."""
    async with cluster(tmp_path, APP, 1) as group:
        client = group.client(1)
        run = await client.start(approve, id="order")
        await open_token(run)
        topology = group.node(1)._assembly.controller.topology
        assert len(topology.promise_secret) == 64
        shown = (
            topology,
            await client.cluster.view(),
            await client.status(),
            await run.describe(),
            await run.export(),
            group.seen(object),
        )
        assert topology.promise_secret not in repr(shown)


@pytest.mark.long
async def test_every_node_uses_the_same_secret_after_a_restart(tmp_path, autojump_clock):
    """A start that is repeated gets the same token again, whichever node owns it."""
    call = fa.extending.repeatable(fa.call(approve), "row 1")
    tokens, owners = set(), set()
    async with cluster(tmp_path, APP, 3) as group:
        for number in (1, 2, 3):
            run = await group.client(number).start(call, id="order")
            tokens.add(await open_token(run))
            owners.add(group.owner(run))
            await run.terminate()
            await run.delete()
            await group.stop()
            await group.start(1, 2, 3)
    assert len(tokens) == 1
    assert len(owners) > 1


async def test_an_owner_waits_until_it_knows_the_secret(tmp_path, autojump_clock, monkeypatch):
    """Its replica of the management group may be behind the run's group."""
    async with cluster(tmp_path, APP, 1) as group:
        [runtime] = group.node(1)._assembly.runtimes.values()
        secret, runtime.group.promise_secret = runtime.group.promise_secret, ""
        with monkeypatch.context() as behind:
            behind.setattr(runtime, "learn_secret", lambda _: None)
            run = await group.client(1).start(approve, id="order")
            await trio.sleep(5)
            assert not (await run.describe()).calls.promises
        runtime.learn_secret(secret)
        assert await open_token(run)


@pytest.mark.long
async def test_a_fork_of_an_import_keeps_the_token_in_another_cluster(tmp_path, autojump_clock):
    """That cluster has another secret, and takes the key from the history."""
    async with cluster(tmp_path / "first", APP, 1, seed=1) as group:
        run = await group.client(1).start(approve, id="order")
        token = await open_token(run)
        await run.terminate()
        history = await run.export()
    async with cluster(tmp_path / "second", APP, 1, seed=2) as group:
        run = await (await group.client(1).import_run(history)).fork()
        assert await open_token(run) == token
        assert await group.client(1).resolve(token, True)
        assert await run.result() is True


@pytest.mark.long
async def test_an_upgraded_cluster_gets_its_secret(tmp_path, autojump_clock):
    """Earlier tokens stay valid, and new runs use the secret."""
    async with cluster(tmp_path, APP, 3, level=SECRET_PROMISES - 1) as group:
        old_token = await open_token(await group.client(1).start(approve, id="old"))
        for number in (1, 2, 3):
            assert not group.node(number)._assembly.controller.topology.promise_secret
            await group.stop(number)
            group.members[number].level = LEVEL
            await group.start(number)
        await trio.sleep(2)
        run = await group.client(1).start(approve, id="new")
        token = await open_token(run)
        info = RunInfo("new", run.run_id, "approve", 1, 0)
        [computed] = keys_in(first_commands(info, started("approve")))
        assert token.startswith(computed[:8])
        assert not token.startswith(computed)
        assert await group.client(1).resolve(old_token, True)
        assert await group.client(1).get_handle("old").result() is True


def test_a_replay_needs_no_secret():
    """It passes the recorded token to the step."""
    event = started("approve")
    commands = first_commands(INFO, event, "secret")
    assert keys_in(commands) != keys_in(first_commands(INFO, event, "another secret"))
    replay(APP.find("approve", 1), INFO, [Activated(0, (event,), commands)]).close()


def test_a_replay_does_not_give_a_key_to_another_promise():
    """Otherwise an edit that reorders two branches would swap their answers unnoticed."""
    info = RunInfo("order", "ab" * 16, "two_branches", 1, 0)
    commands = first_commands(info, started("two_branches", False), "secret")
    assert len(keys_in(commands)) == 2
    swapped = Activated(0, (started("two_branches", True),), commands)
    with pytest.raises(fa.DeterminismViolation, match="create promise"):
        replay(APP.find("two_branches", 1), info, [swapped])


def test_an_older_run_keeps_its_formula():
    """Nodes of the previous version must still be able to replay it."""
    event = started("approve", level=SECRET_PROMISES - 1)
    assert keys_in(first_commands(INFO, event, "secret")) == ["c33ee2117ca48654baa25338600d9185"]
