"""Which edits a replay accepts, what the run then keeps, and what a mismatch suggests."""

import datetime as dt
import math
import re
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict

import pydantic
import pytest

import flowactor as fa
from flowactor.cluster.user_code.hosted_run import without_values
from flowactor.codec.payloads.api import decode_payload, encode_payload
from flowactor.limits import ACTIVATION_BYTES_MAX
from flowactor.testing.deployment import DeploymentReport
from flowactor.testing.replay import Replayed, Verdict
from flowactor.workflow import Mismatch, definition_of
from tests.workflow.driver import Driver


@dataclass
class Line:
    cents: int = field(compare=False)
    label: str = ""


class Change(pydantic.BaseModel, extra="allow"):
    label: str = ""
    phone: str | None = None


class Pair(NamedTuple):
    cents: int
    label: str


class Mail(TypedDict):
    line: Line


def flow(body):
    @fa.workflow(name="Edited")
    async def edited() -> Any:
        return await body()

    return edited


def deployed(old, new):
    """Start a run with the function ``old``, and replay it with ``new``."""
    driver = Driver(flow(old))
    driver.definition = definition_of(flow(new))
    driver.fail_over()
    return driver


def mismatch(old, new):
    with pytest.raises(fa.DeterminismViolation) as caught:
        deployed(old, new)
    return Mismatch.behind(caught.value)


def sending(given, *names, hint=Any):
    @fa.step(may_change=names)
    async def send(value: hint) -> str:
        return repr(value)

    return lambda: send(given)


@pytest.mark.parametrize(
    ("old", "new", "difference", "name"),
    [
        ("x" * 900 + "Regards", "x" * 900 + "Cheers", "xRegards', and is ...xx", "value"),
        ([Line(1), Line(2)], [Line(1), Line(2, "a")], "value[1].label was ''", "value.label"),
        (Line(1), Line(2), "value.cents was 1, and is 2 now", "value.cents"),
        (Pair(1, "a"), Pair(1, "b"), "value.label was 'a'", "value.label"),
        ({"tea": 1}, {"tea": 1, "gift": 1}, "value['gift'] was absent", "value.gift"),
        ({7: Line(1)}, {7: Line(1, "a")}, "value[7].label", "value.*.label"),
        ({1: 0}, {True: 0}, "value[True] was absent", "value.*"),
        (Change(), Change(phone=None), "value.phone was not set", "value.phone"),
        (Change(fax=1), Change(), "value['fax'] was 1, and is absent", "value.fax"),
        (1, True, "was 1, and is True", "value"),
        (Decimal("1.0"), Decimal("1.00"), "was '1.0', and is '1.00'", "value"),
        ({1}, {2}, "was [1], and is [2]", "value"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_the_suggested_declaration_keeps_the_recorded_arguments(old, new, difference, name):
    """Without it the run is parked. With it, the pending step gets what was recorded."""
    reason = str(mismatch(sending(old), sending(new)))
    assert difference in reason
    assert f'`@fa.step(may_change=["{name}"])`' in reason
    assert deployed(sending(old), sending(new, name)).run() == repr(old)


def test_everything_undeclared_is_still_compared():
    """That includes the length of a list, for which no declaration is suggested."""
    old = sending([Line(1)])
    found = mismatch(old, sending([Line(2, "tea")], "value.label")).finding
    assert found.declaration == 'may_change=["value.label", "value.cents"]'
    found = mismatch(old, sending([Line(1), Line(1)], "value.label")).finding
    assert (found.difference, found.advice) == ("the length of value was 1, and is 2 now", "")


def test_arguments_that_cannot_be_read_park_despite_a_declaration():
    """The step could not be called with them."""
    found = mismatch(sending("one", hint=str), sending(1, "value", hint=int))
    assert "cannot read the recorded arguments" in str(found)


@pytest.mark.parametrize(
    ("hint", "name", "problem"),
    [
        (str, "valeu", r"the parameters are \(value\)"),
        (str, "value.text", "str has no fields"),
        (list[Line] | None, "value.lable", "Its fields are: cents, label"),
        (dict[str, Pair], "value.*.lable", "Pair has no field 'lable'"),
        (Mail, "value.line.lable", "Line has no field 'lable'"),
        (Line, "value.", "must be a list of names"),
        (Line, 3, "must be a list of names"),
    ],
)
def test_a_misspelled_name_is_refused(hint, name, problem):
    """Each decorator checks it when the function is defined."""

    async def function(value: hint): ...
    async def method(self, value: hint): ...

    targets = {fa.step: function, fa.workflow: function, fa.signal: method, fa.update: method}
    for decorator, target in targets.items():
        with pytest.raises(fa.ConfigurationError, match=problem):
            decorator(may_change=[name])(target)


def test_the_fields_of_a_class_that_is_defined_later_are_checked_by_the_app(monkeypatch):
    """The decorator cannot resolve the hint yet."""

    @fa.step(may_change=["line.lable"])
    def bill(line: "Later") -> None: ...  # noqa: F821

    monkeypatch.setitem(globals(), "Later", Line)
    with pytest.raises(fa.ConfigurationError, match="lable"):
        fa.App([bill])


@pytest.mark.parametrize("kind", ["step", "name", "call", "query"])
def test_a_new_parameter_may_be_given_only_its_default(kind):
    """The generated programs cover the other kinds of calls."""

    @fa.step
    def ship(order: str, fee: float = 0) -> None: ...

    @fa.workflow
    class EditedParcel:
        async def run(self, order: str, fee: float = 0) -> None: ...
        @fa.query
        def cost(self, order: str, fee: float = 0) -> None: ...

    call = {
        "step": ship,
        "name": lambda *args: fa.execute_child("EditedParcel", *args),
        "call": lambda *args: fa.execute_child(fa.call(EditedParcel.run, *args)),
        "query": lambda *args: fa.get_handle("parcel").query(EditedParcel.cost, *args),
    }[kind]
    deployed(lambda: call("tea"), lambda: call("tea", 0))
    assert "fee" in mismatch(lambda: call("tea"), lambda: call("tea", 5)).finding.difference


@pytest.mark.long
@pytest.mark.parametrize("is_child", [False, True])
def test_a_large_batch_is_split_as_it_was_recorded(is_child):
    """The size of the recorded arguments decides where an activation is full."""

    @fa.workflow(may_change=["text"])
    async def letter(text: str) -> None: ...

    def batch(text):
        call = (lambda: fa.execute_child(letter, text)) if is_child else sending(text, "value")
        return lambda: fa.gather(*(call() for _ in range(20)))

    large, small = batch("x" * (ACTIVATION_BYTES_MAX // 8)), batch("x")
    assert len(deployed(large, small).history) > len(deployed(small, large).history)


def after(seconds):
    return fa.now() + dt.timedelta(seconds=seconds)


async def within(scope):
    with scope:
        await fa.sleep_forever()
    assert scope.deadline == fa.now()


@pytest.mark.parametrize(
    "wait",
    [
        lambda span, was: fa.sleep(span, was=was),
        lambda span, was: fa.sleep_until(after(span), was=[*map(after, was)]),
        lambda span, was: fa.wait_condition(lambda: False, span, was=was),
        lambda span, was: within(fa.move_on_after(span, was=was)),
        lambda span, was: within(fa.move_on_at(after(span), was=[*map(after, was)])),
    ],
)
def test_a_recorded_timer_keeps_a_declared_time(wait):
    """The next turn of a loop gets the new duration, and an unlisted one parks the run."""

    def twice(span, *was):
        async def body():
            for _ in range(2):
                await wait(span, was)

        return body

    driver = deployed(twice(3), twice(70, 5, 3))
    driver.run()
    assert driver.seconds == 73
    assert "was 3 seconds, and is 70 now" in str(mismatch(twice(3), twice(70, 5)))


def test_the_suggestion_for_a_timer_keeps_the_earlier_declaration():
    """Other runs may still need it."""
    found = mismatch(lambda: fa.sleep(math.inf), lambda: fa.sleep(7, was=0.5)).finding
    assert found.declaration == "was=[0.5, math.inf]"


def test_a_wait_without_a_timer_does_not_take_the_next_timer():
    """Otherwise unchanged code would not replay its own history."""

    async def body():
        await fa.sleep(0, was=5)
        await within(fa.move_on_after(0, was=5))
        await fa.sleep(5)

    driver = deployed(body, body)
    driver.run()
    assert driver.seconds == 5


@pytest.mark.parametrize("was", ["3 days", None, dt.datetime(2030, 1, 1, tzinfo=dt.UTC)])
def test_an_invalid_earlier_duration_is_refused(was):
    """A new run notices it too, so any test does."""
    with pytest.raises(ValueError, match="give the earlier value in seconds"):
        Driver(flow(lambda: fa.sleep(1, was=was))).run()


def test_the_reason_in_an_encrypted_cluster_has_no_values():
    """It still names the field, but never the key of a dict."""
    reason = without_values(mismatch(sending(Line(1, "secret")), sending(Line(1, "secrets"))))
    assert 'may_change=["value.label"]' in reason
    reason += without_values(mismatch(sending({"secret": 1}), sending({"secret": 2})))
    reason += without_values(mismatch(sending("secret"), sending(1, hint=int)))
    assert "secret" not in reason


def test_a_report_has_one_paragraph_for_each_cause():
    """The runs of one cause have different values, and may need different declarations."""
    info = Driver(flow(fa.sleep_forever)).info
    found = [mismatch(lambda old=old: fa.sleep(old), lambda: fa.sleep(9)) for old in (1, 2)]
    found += [mismatch(sending(name), sending(f"{name}!")) for name in ("Ann", "Bob")] * 50
    results = [Replayed("", Verdict.MISMATCH, info, mismatch=x, problem=x.sides) for x in found]
    for number in range(3):
        problem = f"result of run 'child-{number}': $[{number}]: expected str, got {number}"
        results.append(Replayed("", Verdict.MISMATCH, info, problem=problem))
    text = str(DeploymentReport(105, tuple(results), (), (), {}, {}))
    assert re.findall(r"and (\d+) more of Edited v1", text) == ["99", "2", "1"]
    assert text.count("\n\n") == 3
    assert "another declaration: `was=2`" in text


def order_class(*owners):
    """An order in which the classes with these names have the field ``country``."""

    def define(name, **nested):
        fields = [(key, cls, field(default_factory=cls)) for key, cls in nested.items()]
        return make_dataclass(name, fields + [("country", str, "US")] * (name in owners))

    address = define("Address", **({"region": define("Region")} if "Region" in owners else {}))
    return define("Order", address=address, payer=define("Payer"))


@pytest.mark.parametrize(
    ("source", "target"),
    [("Order", "Address"), ("Address", "Order"), ("Payer", "Address"), ("Order", "Region")],
)
def test_a_field_that_moves_to_another_class_is_not_reset(source, target):
    """The value is refused, unless the first class keeps the field or declares its removal."""
    old = order_class(source)
    data = encode_payload(old(), old, "order")
    with pytest.raises(fa.InvalidInput, match=f"stored in {source}, .* moved to {target}"):
        decode_payload(data, order_class(target), "order", keeps_type=True)
    decode_payload(data, order_class(source, target), "order", keeps_type=True)
    if source == "Order":
        declared = fa.changed(removed=["country"])(order_class(target))
        decode_payload(data, declared, "order", keeps_type=True)


def model_named(name, **fields):
    return pydantic.create_model(name, __module__=__name__, cents=(int, 5), **fields)


def test_a_result_may_also_set_a_new_field_to_its_default(monkeypatch):
    """A finished run can then still be queried."""

    def returning(model, **values):
        monkeypatch.setitem(globals(), "Receipt", model)

        async def body():
            return model(**values)

        return flow(body)

    driver = Driver(returning(model_named("Receipt")))
    newer = model_named("Receipt", tip=(int, 0))
    driver.definition = definition_of(returning(newer, tip=0))
    driver.fail_over()
    driver.definition = definition_of(returning(newer, tip=1))
    with pytest.raises(fa.DeterminismViolation, match=r"result\.tip was 0, and is 1 now"):
        driver.fail_over()


@pytest.mark.parametrize("hint", [lambda x: x, lambda x: x | None, lambda x: x | Change])
def test_an_alias_is_suggested_for_a_renamed_model_in_an_argument(monkeypatch, hint):
    """The run continues once the alias exists."""
    before, now = model_named("Receipt"), model_named("Payment")
    with monkeypatch.context() as patch:
        patch.setitem(globals(), "Receipt", before)
        driver = Driver(flow(sending(before(), hint=hint(before))))
    monkeypatch.setitem(globals(), "Payment", now)
    driver.definition = definition_of(flow(sending(now(), hint=hint(now))))
    with pytest.raises(fa.DeterminismViolation, match="`Receipt = NewName`"):
        driver.replay()
    monkeypatch.setitem(globals(), "Receipt", now)
    driver.fail_over()
    assert driver.run() == "Payment(cents=5)"


@fa.step(may_change=["text"])
async def mail(to: str, text: str) -> None:
    pass


@fa.workflow(may_change=["text"])
async def letter(to: str, text: str) -> None:
    pass


def series(texts, send=mail):
    async def body():
        for text in texts:
            await send("ann", text)

    return body


def redeploy(driver, texts):
    driver.definition = definition_of(flow(series(texts)))
    driver.fail_over()


def after_mails(texts, count):
    """A run that has sent ``count`` mails, and is sending the next."""
    driver = Driver(flow(series(texts)))
    for _ in range(count):
        driver.execute()
    return driver


@pytest.mark.parametrize("texts", ["AXBCD", "XABCD", "ACD", "BACD"])
def test_a_declaration_does_not_hide_a_shifted_call(texts):
    """The replay of an insertion, a removal or a swap parks the run, and suggests a patch."""
    with pytest.raises(fa.DeterminismViolation, match=r"step mail have probably shifted.*patched"):
        redeploy(after_mails("ABCD", 2), texts)


def test_a_call_that_would_repeat_a_taken_record_parks_the_run():
    """The replay cannot know it yet, because the inserted call has taken the last record."""
    driver = after_mails("ABC", 1)
    redeploy(driver, "AXBC")
    with pytest.raises(fa.DeterminismViolation, match="probably shifted") as caught:
        driver.execute()
    assert without_values(caught.value) == str(caught.value)


@pytest.mark.parametrize("has_own_id", [False, True])
def test_shifted_children_are_noticed_unless_their_ids_differ(has_own_id):
    """Calls with equal arguments for different receivers are different calls."""

    def starting(texts):
        return lambda: fa.gather(
            *(
                fa.execute_child(letter, "ann", text, id=f"c{at}" if has_own_id else None)
                for at, text in enumerate(texts)
            )
        )

    if has_own_id:
        assert deployed(starting("AB"), starting("BA")).status == "running"
    else:
        with pytest.raises(fa.DeterminismViolation, match="start letter have probably shifted"):
            deployed(starting("AB"), starting("BA"))


def test_a_loop_survives_a_rewording_and_its_rollback():
    """Its calls equal each other, and equal the records of the same release."""
    driver = after_mails("AZAZAZAZAZ", 1)
    for text in "BABA":
        redeploy(driver, f"{text}Z" * 5)
        driver.execute()
        driver.execute()
    driver.execute()
    assert driver.status == "completed"


def suggested_patch(old, new):
    return re.search(r'fa.patched\("(add-mail[^"]*)"\)', str(mismatch(old, new)))[1]


def test_a_suggested_patch_has_a_new_name():
    """It differs from an earlier patch for the same step, even one that the run has not reached."""

    async def original():
        await fa.sleep(1)

    async def edited():
        await mail("ann", "first")
        await fa.sleep(1)

    first = suggested_patch(original, edited)
    assert first == suggested_patch(original, edited)

    async def edited_before_the_patch():
        await mail("ann", "second")
        await fa.sleep(1)
        if fa.patched(first):
            await mail("ann", "first")

    assert suggested_patch(original, edited_before_the_patch) != first

    def guarded(*names):
        """The same code with other data, so only the run knows which names are in use."""

        async def body():
            for name in names:
                await mail("ann", "text") if name is None else fa.patched(name)
            await fa.sleep(1)

        return body

    first = suggested_patch(guarded(), guarded(None))
    assert suggested_patch(guarded(first), guarded(first, None)) != first


def test_old_code_suggests_no_fix_for_a_run_that_has_taken_a_patch():
    """Its node is about to be replaced. A check of the same code still suggests the fixes."""

    async def new():
        has_patch = fa.patched("greet")
        await fa.sleep(1)
        await (mail("ann", "hello") if has_patch else fa.sleep(1))

    async def old():
        await fa.sleep(1)
        await fa.sleep(1)

    driver = Driver(flow(new))
    driver.fire()
    driver.definition = definition_of(flow(old))
    with pytest.raises(fa.DeterminismViolation, match=r"'greet'.*needs no fix") as caught:
        driver.fail_over()
    assert "fa.patched" not in str(caught.value) + without_values(caught.value)
    assert "remove-mail" in "".join(Mismatch.behind(caught.value).fixes())


def test_a_patch_that_the_code_has_not_reached_is_not_taken_for_a_newer_one():
    """A call that was added before an existing patch still gets its suggestion."""

    async def patched():
        await fa.sleep(2 if fa.patched("longer") else 1)

    async def edited():
        await mail("ann", "hello")
        await patched()

    assert suggested_patch(patched, edited)
