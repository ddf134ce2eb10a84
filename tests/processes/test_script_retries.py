"""Scripts that are executed again after a failed call. They have a real node, but no process."""

import time

import pytest

import flowactor as fa
from tests.features.repair.retrying import execute_with_a_node

pytestmark = pytest.mark.long

CHARGES: dict[str, str] = {}
CALLS: list[str] = []
BROKEN: set[str] = set()


def note(name: str) -> None:
    CALLS.append(name)
    if name in BROKEN:
        raise TimeoutError("the answer did not arrive")


@fa.step(retry=fa.FAIL_ON_ERROR)
async def charge(customer: str, _stamp: int = 0) -> None:
    CHARGES[fa.step_info().idempotency_key] = customer
    note("charge")


@fa.step(retry=fa.FAIL_ON_ERROR)
async def do(name: str) -> None:
    note(name)


@fa.step
async def refund(_customer: str) -> None:
    note("refund")


@fa.step(after_repair="rerun")
async def alert() -> None: ...


@fa.workflow
async def order(customer: str) -> None:
    await do("reserve")
    await charge(customer)


@fa.workflow
async def order_or_refund(customer: str) -> None:
    await charge(customer)
    try:
        await do("ship")
    except TimeoutError:
        await refund(customer)
        raise


@fa.workflow
async def audit() -> None:
    await charge("ann")
    raise ValueError("the books differ")


@pytest.fixture
def execute(tmp_path):
    """Executes a script while the named steps fail, and returns its error as a string."""
    CHARGES.clear()
    CALLS.clear()

    def run(script, *broken, **variables):
        BROKEN.clear()
        BROKEN.update(broken)
        return str(execute_with_a_node(tmp_path, script, **variables) or "")

    return run


def test_a_failed_run_is_retried_with_its_keys(execute):
    """Its finished steps are kept. Once the script has succeeded, it starts a new run."""

    def script(run):
        run(order, "ann")

    assert all([execute(script, "charge"), execute(script, "charge"), not execute(script)])
    assert (CALLS, len(CHARGES)) == (["reserve", "charge", "charge", "charge"], 1)
    assert (execute(script), len(CHARGES)) == ("", 2)


def test_the_scripts_own_retry_keeps_the_keys(execute):
    """A call in an ``except`` block is not cleanup if it repeats the failed call."""

    def script(run):
        try:
            run(order, "ann")
        except fa.WorkflowFailed:
            run(order, "ann")

    assert execute(script, "charge")
    assert (execute(script), CALLS.count("reserve"), len(CHARGES)) == ("", 1, 1)


def test_each_tenant_retries_its_own_run(execute):
    """Their calls differ only in the context."""

    def script(run):
        errors = []
        for tenant in "ab":
            try:
                with fa.context(tenant=tenant):
                    run(charge.run, "fee")
            except fa.WorkflowFailed as error:
                errors.append(error)
        if errors:
            raise errors[0]

    assert execute(script, "charge")
    assert (execute(script), len(CHARGES)) == ("", 2)


@pytest.mark.parametrize(("answer", "charges"), [("reuse", 1), ("rerun", 2)])
def test_a_failed_call_with_other_arguments_is_asked_about(execute, answer, charges):
    """A new timestamp must not lead to new keys."""

    def script(run):
        run(charge.run, "ann", time.time_ns())

    execute(script, "charge")
    assert "with other arguments" in execute(script)
    assert (execute(script, FLOWACTOR_RETRY=answer), len(CHARGES)) == ("", charges)


def test_the_question_of_a_retry_reaches_the_script(execute):
    """The workflow has refunded the charge, so the user starts over."""

    def script(run):
        run(order_or_refund, "ann")

    execute(script, "ship")
    question = execute(script)
    assert "has called refund" in question
    discard = dict([question.split()[-1].split("=")])
    assert (execute(script, **discard), len(CHARGES)) == ("", 2)


def test_a_refused_retry_does_not_start_over_unasked(execute):
    """The workflow's own code has raised the error, after it had charged."""

    def script(run):
        run(audit)

    execute(script)
    refusal = execute(script)
    assert ("cannot retry" in refusal, execute(script), len(CHARGES)) == (True, refusal, 1)
    assert "the books differ" in execute(script, **dict([refusal.split()[-1].split("=")]))
    assert len(CHARGES) == 2


def refund_in_except(run):
    try:
        run(charge.run, "ann")
        run(do.run, "ship")
    except fa.WorkflowFailed:
        run(refund.run, "ann")
        raise


def refund_with_an_id(run):
    run(charge.run, "ann")
    try:
        note("ship")
    except TimeoutError:
        run(refund.run, "ann", id="refund")
        raise


def refund_later(run):
    run(charge.run, "ann")
    try:
        return run(do.run, "ship")
    except fa.WorkflowFailed as error:
        failure = error
    run(refund.run, "ann")
    raise failure


@pytest.mark.parametrize(
    ("script", "broken"),
    [
        (refund_in_except, "ship"),
        (refund_in_except, "charge"),
        (refund_with_an_id, "ship"),
        (refund_later, "ship"),
    ],
)
def test_a_call_that_may_have_undone_a_charge_is_asked_about(execute, script, broken):
    """The script must ship neither with the stored charge nor with its key."""
    execute(script, broken)
    CALLS.clear()
    assert "may have undone" in execute(script)
    assert execute(script, FLOWACTOR_RETRY="rerun") == ""
    assert (CALLS, len(CHARGES)) == (["charge", "ship"], 2)


def test_a_declared_step_undoes_nothing(execute):
    """An alert needs no question."""

    def script(run):
        try:
            run(charge.run, "ann")
        except fa.WorkflowFailed:
            run(alert.run)
            raise

    execute(script, "charge")
    assert (execute(script), len(CHARGES)) == ("", 1)
