"""A fork does not repeat a write that was committed, unless a saga has compensated it."""

import pytest

import flowactor as fa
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
