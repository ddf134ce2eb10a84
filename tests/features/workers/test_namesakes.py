"""A function never runs in place of another one with the same name."""

import pytest
import trio

import flowactor as fa
from flowactor.workflow.namesakes import Declared, wrong_function
from tests.cluster.harness import cluster
from tests.features.workers import namesakes_mail as mail
from tests.features.workers import namesakes_sms as sms
from tests.features.workers import namesakes_stubs as stubs

REFUSAL = r"namesakes_sms\.\w+ has the same name '\w+' as .*namesakes_mail"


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
async def both_steps() -> list[str]:
    return [await mail.send(), await sms.send()]


@fa.workflow
async def on_worker(which: str) -> str:
    step = {"mail": mail.deliver, "sms": sms.deliver, "stub": deliver}[which]
    return await step.options(retry=fa.FAIL_ON_ERROR)()


APP = fa.App([mail.send, mail.notify, parent, both_steps, on_worker])


def test_an_app_refuses_a_schedule_for_the_other_function():
    """A schedule for the listed function, or by name, is accepted."""

    def app(workflow):
        return fa.App([mail.send], schedules=[fa.Schedule("s", fa.call(workflow), every=60)])

    assert app(mail.send.run).schedules[0].call.name == app("send").schedules[0].call.name
    with pytest.raises(fa.ConfigurationError, match=f"schedule s: .*{REFUSAL}"):
        app(sms.send.run)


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
        await site.start("w", fa.App([mail.deliver]))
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
