"""A fork does not repeat a write that was committed, unless a saga has compensated it."""

import threading
from contextlib import suppress

import pytest

import flowactor as fa
from flowactor.testing import step_attempt
from tests.ext.sqlalchemy.shop import ONE_ATTEMPT, Receipt, write


def failing_once(shop):
    failures = [ConnectionError("lost after the commit")]

    def fail_once(receipt):
        if failures:
            raise failures.pop()
        return receipt

    return fa.step(name="book", retry=ONE_ATTEMPT)(shop.then(fail_once, shop.once(write)))


def test_a_fork_gets_the_committed_result(shop):
    """The run failed after the commit. Its fork returns that result, and writes nothing."""
    book = failing_once(shop)
    run = shop.client(book).start(book.run, "debit")
    assert run.wait().status is fa.RunStatus.FAILED
    assert run.fork().result() == Receipt(1, 1)
    assert shop.entries() == ["debit"]


def test_a_fork_repeats_a_compensated_write(small_shop):
    """Otherwise the fork would rely on a debit that was refunded."""
    book = failing_once(small_shop)

    @fa.step
    @small_shop.once
    def refund(session, text: str) -> None:
        write(session, "refund")

    @fa.workflow
    async def pay() -> None:
        async with fa.saga() as saga:
            await saga.step(book, "debit", undo=refund)

    run = small_shop.client(pay).start(pay)
    with pytest.raises(fa.WorkflowFailed):
        run.result()
    run.fork().result()
    assert small_shop.entries() == ["debit", "debit", "refund"]


def test_a_fork_with_other_arguments_fails(small_shop):
    """It neither returns the result of the old arguments, nor writes a second time."""
    book, texts = small_shop.once(write), ["450 cents"]

    @fa.step(retry=ONE_ATTEMPT)
    def pay() -> None:
        book(texts[0])
        if fa.step_info().original_key == fa.step_info().idempotency_key:
            raise ConnectionError("lost after the commit")

    run = small_shop.client(pay).start(pay.run)
    run.wait()
    texts[0] = "45 cents"
    with pytest.raises(fa.WorkflowFailed, match="with other arguments"):
        (run := run.fork(keys="new")).result()
    texts[0] = "450 cents"
    run.fork(keys="new").result()
    assert small_shop.entries() == ["450 cents"]


def test_a_forks_retry_with_other_arguments_fails_too(small_shop):
    """Its attempt number is higher than the stored one, but it is still another call."""
    book, texts = small_shop.once(write), ["450 cents"]

    @fa.step(retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=2))
    def pay() -> None:
        info = fa.step_info()
        is_fork = info.original_key != info.idempotency_key
        if is_fork and info.attempt == 1:
            raise ConnectionError("before the transaction")
        book(texts[0])
        if not is_fork:
            raise fa.NonRetryableError("after the commit")

    run = small_shop.client(pay).start(pay.run)
    run.wait()
    texts[0] = "45 cents"
    with pytest.raises(fa.WorkflowFailed, match="with other arguments"):
        run.fork().result()
    assert small_shop.entries() == ["450 cents"]


def test_only_a_retry_may_pass_other_arguments(small_shop):
    """After a restore from a backup, another call can get the same key and attempt number."""
    book = small_shop.once(write)
    with step_attempt():
        book("at noon")
    with step_attempt(attempt=2):
        assert book("a second later") == Receipt(1, 1)
    with step_attempt(), pytest.raises(fa.NonRetryableError, match="with other arguments"):
        book("another call")


def test_pruning_keeps_the_row_for_each_run_that_can_be_forked(small_shop):
    """The run may have lost its id, been deleted after a fork, or caught the step's failure."""
    shop, is_fixed, caught = small_shop, threading.Event(), threading.Event()

    def fail(receipt):
        if not is_fixed.is_set():
            raise ConnectionError
        return receipt

    book = fa.step(name="book", retry=ONE_ATTEMPT)(shop.then(fail, shop.once(write)))

    @fa.step
    def announce() -> None:
        caught.set()

    @fa.workflow
    async def patient() -> None:
        with suppress(ConnectionError):
            await book("caught")
        await announce()
        await fa.sleep_forever()

    client = shop.client(book, patient)
    client.start(patient, id="caught")
    assert caught.wait(60)
    runs = [client.start(book.run, name, id=name) for name in ("reused", "moved", "forked")]
    reused, moved, forked = (run for run in runs if run.wait())
    forks = [moved.fork(id="elsewhere"), forked.fork()]
    for fork, origin in zip(forks, (moved, forked), strict=True):
        fork.wait()
        origin.delete()
    is_fixed.set()
    client.execute(book.run, "new", id="reused", if_closed="replace")
    with shop.engine.begin() as connection:
        connection.execute(shop.db.steps.update().values(at=0))
    client.execute(shop.db.relay.run)
    assert shop.column(shop.db.steps.c.workflow_id) == ["caught", "elsewhere", "forked", "reused"]
    for run in (*forks, reused):
        run.fork(id=f"again-{run.id}").result()
    assert shop.entries() == ["caught", "forked", "moved", "new", "reused"]
