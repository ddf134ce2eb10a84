"""Bulk forks of parents and their children, in a simulated cluster."""

import pytest

import flowactor as fa


@fa.step(retry=fa.FAIL_ON_ERROR)
async def fail_in(run_id: str) -> str:
    if fa.step_info().run_id == run_id:
        raise ValueError("only a fork gets past this")
    return run_id


@fa.workflow
class Child:
    async def run(self) -> str:
        first = fa.workflow_info().run_id
        await fa.sleep(0.1)
        return await fail_in(first)


@fa.workflow
class Above:
    async def run(self, child_id: str) -> str:
        return await fa.execute_child(Child.run, id=child_id)


@pytest.fixture
def flowactor_app():
    return fa.App([Above, Child])


@pytest.mark.long
async def test_the_parent_takes_the_result_of_the_forked_child(simulated_client):
    """A child that began again would fail again. Forking it needs no real randomness."""
    await (await simulated_client.start(Above.run, "child", id="parent")).wait()
    origin = await simulated_client.get_handle("child").describe()
    assert await simulated_client.select().fork() == 2
    assert await simulated_client.get_handle("parent").result() == origin.run_id


@pytest.mark.long
async def test_a_run_that_gave_a_child_its_own_id_is_forked_once(simulated_client):
    """It is not its own child."""
    await (await simulated_client.start(Above.run, "parent", id="parent")).wait()
    assert await simulated_client.select().fork() == 1
