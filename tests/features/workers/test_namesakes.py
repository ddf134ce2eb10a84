"""A function never runs in place of another one with the same name."""

import pickle
import secrets
import sys
from importlib import import_module

import pytest
import trio

import flowactor as fa
from flowactor.codec import records
from flowactor.levels import DECLARED_FUNCTIONS
from flowactor.machine.requests import SignalRun, StartRun, UpdateRun
from flowactor.protocol.calls import CheckCall
from flowactor.protocol.requests import Request
from flowactor.workflow import definition_of
from flowactor.workflow.namesakes import (
    Declared,
    description_of_start,
    wrong_description,
    wrong_function,
    wrong_step,
    wrong_workflow,
)
from tests.cluster.harness import cluster
from tests.features.workers import namesakes_mail as mail
from tests.features.workers import namesakes_sms as sms
from tests.features.workers import namesakes_stubs as stubs

REFUSAL = r"namesakes_sms\.\w+ has the same name '\w+' as .*namesakes_mail"
TWIN = r"resize has the same name 'resize' as another .*namesakes_mail"
REAL = "import flowactor as fa\n\n@fa.step\ndef post() -> str:\n    return __name__\n"


@fa.step(on="post")
async def deliver() -> str:
    """A stub."""
    raise NotImplementedError


@fa.workflow(name="notify")
async def fake_notify() -> str:
    return "fake"


@fa.workflow
async def parent(is_sms: bool) -> str:
    return await fa.execute_child(sms.notify if is_sms else mail.notify)


@fa.workflow
async def parent_of_twin(days: int, is_call: bool) -> int:
    child = mail.reminder(days)
    return int(await fa.execute_child(fa.call(child) if is_call else child))


@fa.workflow
async def both_steps() -> list[str]:
    return [await mail.send(), await sms.send()]


@fa.workflow
async def on_worker(which: str) -> str:
    steps = {"mail": mail.deliver, "sms": sms.deliver, "stub": deliver}
    step = steps.get(which) or getattr(mail, which)
    return str(await step.options(retry=fa.FAIL_ON_ERROR)())


APP = fa.App([mail.thumbnail, mail.send, mail.notify, parent, both_steps, on_worker])


def test_an_app_refuses_a_schedule_for_the_other_function():
    """A schedule for the listed function, or by name, is accepted."""

    def app(workflow):
        return fa.App([mail.send], schedules=[fa.Schedule("s", fa.call(workflow), every=60)])

    assert app(mail.send.run).schedules[0].call.name == app("send").schedules[0].call.name
    with pytest.raises(fa.ConfigurationError, match=f"schedule s: .*{REFUSAL}"):
        app(sms.send.run)


def test_an_app_refuses_a_schedule_for_another_function_of_the_same_factory():
    """A function that the factory has made from the same values is accepted."""

    def app(workflow):
        return fa.App([mail.daily], schedules=[fa.Schedule("s", fa.call(workflow), every=60)])

    assert pickle.loads(pickle.dumps(app(mail.reminder(1)).schedules[0])).call.name == "remind"
    with pytest.raises(fa.ConfigurationError, match=r"schedule s: .* as another .*remind"):
        app(mail.weekly)


@pytest.mark.parametrize("is_call", [False, True])
async def test_a_parent_is_parked_before_it_starts_another_function_of_the_same_factory(
    autojump_clock, tmp_path, is_call
):
    """A function that the factory has made from the same values is accepted."""
    async with cluster(tmp_path, fa.App([parent_of_twin, mail.daily]), 1) as c:
        assert await c.client(1).execute(parent_of_twin, 1, is_call) == 1
        run = await c.client(1).start(parent_of_twin, 7, is_call)
        await trio.sleep(1)
        assert "as another" in (await run.describe()).reason


def test_a_parent_of_an_older_level_accepts_any_function_of_the_same_file():
    """It must end as it would have in its own release."""
    listed, called = definition_of(mail.daily), definition_of(mail.weekly)
    assert wrong_workflow(listed, called, DECLARED_FUNCTIONS)
    assert not wrong_workflow(listed, called, DECLARED_FUNCTIONS - 1)


async def test_a_client_refuses_to_start_the_other_function(autojump_clock, tmp_path):
    """Calls that run the right function are accepted."""
    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        schedule = fa.Schedule("s", fa.call(sms.notify), every=60)
        for start in (
            lambda: client.start(sms.send.run),
            lambda: client.execute(fa.call(sms.notify, timeout=5)),
            lambda: client.debounce(sms.notify, id="d", quiet=1),
            lambda: client.schedules.put(schedule),
            lambda: client.get_handle("x").signal("go", start=fa.call(sms.notify)),
        ):
            with pytest.raises(fa.InvalidInput, match=REFUSAL):
                await start()
        with pytest.raises(fa.InvalidInput, match=TWIN):
            await client.start(mail.poster.run)
        with pytest.raises(fa.InvalidInput, match=REFUSAL):  # as the relay of an outbox does
            await client.start(fa.Call.from_bytes(fa.call(sms.notify).to_shared_bytes()))
        assert await client.execute(mail.send.run) == await client.execute("send") == "mail"
        assert await client.execute(both_steps) == ["mail", "sms"]


@pytest.mark.long
async def test_a_parent_is_parked_before_it_starts_the_other_function(autojump_clock, tmp_path):
    """It continues after a deploy. A fake that takes the name on purpose is accepted."""
    async with cluster(tmp_path, APP, 1) as c:
        assert await c.client(1).execute(parent, False) == "mail"
        run = await c.client(1).start(parent, True, id="p")
        await trio.sleep(1)
        assert "cannot start its child" in (await run.describe()).reason
        await c.stop(1)
        await c.start(1, app=fa.App([parent, fake_notify]))
        assert await c.client(1).get_handle("p").result() == "fake"


@pytest.mark.long
async def test_a_worker_refuses_to_run_its_step_for_the_other(autojump_clock, sites):
    """It still runs it for a stub."""
    async with sites(app=APP) as site:
        await site.start("w", fa.App([mail.deliver, mail.thumbnail]))
        assert await site.client.execute(on_worker, "thumbnail") == "100"
        with pytest.raises(fa.WorkflowFailed, match=TWIN):
            await site.client.execute(on_worker, "poster")
        for which in ("mail", "stub"):
            assert await site.client.execute(on_worker, which) == "mail"
        with pytest.raises(fa.WorkflowFailed, match=REFUSAL):
            await site.client.execute(on_worker, "sms")


@pytest.mark.parametrize("name", ["with_message", "with_assertion", "with_empty_result"])
def test_a_stub_may_have_any_body_that_produces_nothing(name):
    """A function that raises an error only in some cases is not a stub."""

    def problem(called):
        return wrong_function("deliver", *(Declared.of(x.function) for x in (called, mail.deliver)))

    assert not problem(getattr(stubs, name))
    assert "has the same name" in problem(stubs.with_late_error)


async def test_a_test_file_may_declare_a_fake_under_any_name(autojump_clock, tmp_path):
    """Here it even has the Python name of the real child."""

    @fa.workflow
    async def notify() -> str:
        return "fake"

    async with cluster(tmp_path, fa.App([parent, notify]), 1) as c:
        run = await c.client(1).start(parent, True)
        assert await run.result(timeout=60) == "fake"


@pytest.mark.long
def test_a_remote_client_is_refused_too(tmp_path):
    """It may start a worker's declaration of a step for which the node has a stub."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    app = fa.App([mail.send, stubs.deliver])
    with fa.sync.Node(app, config) as node, fa.sync.connect(node.address) as client:
        with pytest.raises(fa.InvalidInput, match=REFUSAL):
            client.start(sms.send.run)
        assert client.execute(mail.send.run) == client.execute("send") == "mail"
        client.start(mail.deliver.run).terminate()


@pytest.mark.parametrize(
    ("called", "listed", "is_refused"),
    [
        (REAL, REAL, True),
        (None, REAL, False),
        ("from .listed import post\n", REAL, False),
        (REAL.replace("step", "step(name='post_sms')"), REAL, False),
        (REAL.replace("return __name__", "raise NotImplementedError"), REAL, False),
        (REAL, "from .called import post\n", False),
    ],
    ids=["both", "moved", "imported again", "renamed", "stub", "moved by a checkout"],
)
def test_source_files_tell_a_namesake_from_a_moved_function(
    called, listed, is_refused, tmp_path, monkeypatch
):
    """The caller's module is not imported here, and must not be."""
    package = tmp_path / f"shop_{secrets.token_hex(4)}"
    package.mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    (package / "listed.py").write_text(REAL)
    step = import_module(f"{package.name}.listed").post
    (package / "listed.py").write_text(listed)
    if called is not None:
        (package / "called.py").write_text(called)
    module = f"{package.name}.called"
    on_node = wrong_description(definition_of(step.run), f"0000 {module}:post")
    on_worker = wrong_step("post", Declared.of(step.function), module, "0000")
    assert (bool(on_node), bool(on_worker), module in sys.modules) == (
        is_refused,
        is_refused,
        False,
    )


def test_a_client_that_has_both_functions_says_so():
    """The node may lack the called module altogether."""
    identities, _ = description_of_start(definition_of(sms.send.run)).split()
    assert wrong_description(definition_of(mail.send.run), f"{identities} only_on_the_client:send")


def test_an_older_node_is_not_told_the_function():
    """It could not decode the request."""
    start = StartRun("w", "r", "send", 1, b"", 1, declared="0000 sms:send")
    check = CheckCall("send", 1, declared=start.declared)
    messages = (SignalRun("w", "", "go", b"", start), UpdateRun("w", "", "1", "go", b"", start))
    for body in (start, check, *messages):
        request = Request.without_session(body, timeout_ms=1)
        assert b"sms:send" in records.encode(request.for_level(DECLARED_FUNCTIONS))
        assert b"sms:send" not in records.encode(request.for_level(DECLARED_FUNCTIONS - 1))
