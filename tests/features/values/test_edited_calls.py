"""Edited arguments and timers in a rolling deploy, in a keyed actor and in a retry."""

from itertools import product

import pydantic
import pytest
import trio

import flowactor as fa
from flowactor.testing import check_deployment
from tests.cluster.harness import cluster
from tests.features.actors.deploying import deploy
from tests.features.repair.retrying import settled

pytestmark = pytest.mark.long


def approvals(sent, text, timeout, *, was=(), may_change=()):
    @fa.step(may_change=may_change)
    async def mail(to: str, text: str) -> None:
        sent.append((to, text))

    @fa.workflow
    class Approval:
        is_approved = False

        async def run(self, user: str) -> float:
            await mail(user, f"{text}, {user}")
            begin = fa.now()
            with fa.move_on_after(timeout, was=was) as scope:
                await fa.wait_condition(lambda: self.is_approved)
            return (scope.deadline - begin).total_seconds()

        @fa.signal
        def approve(self) -> None:
            self.is_approved = True

    @fa.actor
    class Cart:
        @fa.update
        async def remind(self) -> int:
            await mail("ann", text)
            begin = fa.now()
            await fa.sleep(timeout, was=was)
            return round((fa.now() - begin).total_seconds())

    return fa.App([Approval, Cart])


async def test_a_rolling_deploy_and_its_rollback(autojump_clock, tmp_path):
    """If both versions declare the change, each run keeps what it began with on any node."""
    sent = []
    old = approvals(sent, "Hello", 3000, was=7000, may_change=["text"])
    new = approvals(sent, "Welcome", 7000, was=3000, may_change=["text"])
    undeclared = approvals(sent, "Hello", 3000)
    users = []
    async with cluster(tmp_path, old, 3) as c:
        for app, number in [(app, number) for app in (new, old) for number in (1, 2, 3)]:
            for _ in range(3):
                users.append(f"user-{len(users)}")
                await c.client(number).start("Approval", users[-1], id=users[-1])
            await trio.sleep(2)
            await c.stop(number)
            await c.start(number, app=app)
            await c.settle()
            assert not await c.client(number).select(status="parked").count()
        texts = [text.partition(",")[0] for _, text in sent]
        assert {*texts} == {"Hello", "Welcome"}
        report = await check_deployment(undeclared, c.client(1))
        assert len(report.would_park) == texts.count("Welcome")
        assert str(report).count('`@fa.step(may_change=["text"])`') == 1
        for user, text in sent:
            run = c.client(1).get_handle(user)
            await run.signal("approve")
            assert await run.result() == (3000 if text.startswith("Hello") else 7000)
    assert sorted(user for user, _ in sent) == sorted(users)


async def test_declarations_free_a_parked_actor(autojump_clock, tmp_path):
    """Its unfinished message keeps the recorded values, and the next message gets the new ones."""
    sent = []
    async with cluster(tmp_path, approvals(sent, "Hello", 60), 1) as c:
        with pytest.raises(fa.DeadlineExceeded):
            await c.client(1).get_actor("Cart", "ann").update("remind", id="first", timeout=1)
        cart = await deploy(c, approvals(sent, "Welcome", 5))
        assert 'may_change=["text"]' in (await cart.describe()).reason
        cart = await deploy(c, approvals(sent, "Welcome", 5, was=60, may_change=["text"]))
        assert await cart.update("remind", id="first", timeout=100) == 60
        assert await cart.update("remind") == 5
    assert sent == [("ann", "Hello"), ("ann", "Welcome")]


def carts(owner):
    """An app in which the class with this name has the field ``country``."""
    fields = {"country": (str, "US")} if owner == "Address" else {}
    address = pydantic.create_model("Address", __module__=__name__, city=(str, ""), **fields)

    @fa.actor
    class Cart:
        home: address

        def __init__(self) -> None:
            self.home = address()
            if owner == "Cart":
                self.country = "US"

        @fa.signal
        def move(self, country: str) -> None:
            (self if owner == "Cart" else self.home).country = country

    return fa.App([Cart])


@pytest.mark.parametrize(("source", "target"), [("Cart", "Address"), ("Address", "Cart")])
async def test_an_attribute_that_moves_parks_its_actor(autojump_clock, tmp_path, source, target):
    """It would otherwise be reset to its default. The check predicts that."""
    async with cluster(tmp_path, carts(source), 1) as c:
        await c.client(1).get_actor("Cart", "ann").signal("move", "FR")
        await trio.sleep(1)
        assert (await check_deployment(carts(target), c.client(1))).would_park
        cart = await deploy(c, carts(target))
        await cart.signal("move", "IT")
        await trio.sleep(5)
        assert "seems to have moved" in (await cart.describe()).reason


def newsletter(sent, used_keys, edit):
    """Without an edit, the mail to Bob fails, and the run fails after mailing the others."""
    fields = {"is_draft": (bool, False)} if edit == "field" else {}
    model = pydantic.create_model("Issue", __module__=__name__, text=(str, ...), **fields)

    @fa.step(may_change=["issue.text"])
    async def mail(to: str, issue: model, is_urgent: bool = False) -> None:
        used_keys.add(fa.step_info().idempotency_key)
        if to == "bob" and not edit:
            raise fa.NonRetryableError("the mailbox is full")
        sent.append((to, issue.text))

    @fa.workflow
    async def publish() -> None:
        await fa.sleep(2 if edit else 1, was=1)
        errors = []
        for user in ("ann", "bob", "cid", "dan"):
            issue = model(text="new" if edit == "text" else "old", is_draft=False)
            try:
                await mail(user, issue, *[False] * (edit == "parameter"))
            except fa.NonRetryableError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    return fa.App([publish])


@pytest.mark.parametrize(
    ("edit", "keys"), [*product(["field", "parameter", "text"], ["keep", "new"])]
)
async def test_a_retry_after_an_edit_repeats_no_finished_call(autojump_clock, tmp_path, edit, keys):
    """It recognizes equal values by itself, and asks about a later call with another text."""
    sent = []
    used_keys = set()
    async with cluster(tmp_path, newsletter(sent, used_keys, ""), 1) as c:
        assert await settled(await c.client(1).start("publish", id="may")) is fa.RunStatus.FAILED
        await deploy(c, newsletter(sent, used_keys, edit))
        retry = await c.client(1).get_handle("may").fork(keys=keys)
        if edit == "text":
            assert await settled(retry) is fa.RunStatus.PARKED
            await retry.decide("reuse", remaining=True)
        assert await settled(retry) is fa.RunStatus.COMPLETED, (await retry.describe()).reason
    # The failed call gets the new text only together with a new key.
    text = "new" if (edit, keys) == ("text", "new") else "old"
    assert sent == [("ann", "old"), ("cid", "old"), ("dan", "old"), ("bob", text)]
    assert len(used_keys) == (4 if keys == "keep" else 5)
