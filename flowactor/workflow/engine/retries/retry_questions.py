"""Describes a doubtful call, so that a person can decide about it without reading the history.

The person answers "reuse" or "rerun". A closing call certainly repeats its rival, but first ran
without the repaired work. The *elements* of a batch are the items that its arguments list.

A question shows both calls, where they differ, and which item each belongs to. If the calls are
overlapping batches, neither answer is right, and it says what to do instead.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, zip_longest
from typing import Any, Final

from flowactor.machine.events import EarlierCall
from flowactor.workflow.engine.retries.batch_calls import elements_of, regrouped_elements
from flowactor.workflow.engine.retries.call_matching import Doubt, Matching, TaskCursor
from flowactor.workflow.engine.retries.item_values import ANY_TARGET, arguments_in, context_in

_SHOWN_CHARACTERS_MAX: Final = 200
_LISTED_MAX: Final = 20
"""How many calls, differences or elements a message lists."""
_LEAD_CHARACTERS: Final = 20
"""How much of two long values is shown before the first character in which they differ."""
_ABSENT: Final = object()
_BY_HAND: Final = "give up this retry, and handle the remaining items in a new run"


def shown_values(call: EarlierCall) -> str:
    """The arguments, the context and the target of a call."""
    parts = [repr(argument) for argument in arguments_in(call)]
    # The entry with the empty name is an internal digest, which would mean nothing to a person.
    parts += (f"{name}={value!r}" for name, value in context_in(call).items() if name)
    # A step has no target, and ``ANY_TARGET`` stands for the generated id of a child.
    if call.target not in ("", ANY_TARGET):
        parts.append(f"id={call.target!r}")
    return _shortened(", ".join(parts))


def shown_call(call: EarlierCall) -> str:
    """A call as it would look in code, such as ``pay('bob', 100)``."""
    _, name, _ = call.key
    return f"{name}({shown_values(call)})"


def shown_calls(calls: Sequence[EarlierCall]) -> str:
    """The first few of these calls."""
    return _listed(map(shown_call, calls), len(calls))


def explanation(
    new: EarlierCall,
    doubt: Doubt,
    matching: Matching,
    cursor: TaskCursor,
    parameters: Sequence[str],
) -> Iterator[str]:
    """Yield the lines that follow a question. ``parameters`` are the names of the arguments."""
    rival = doubt.rival
    differences = list(islice(_differences(new, rival, parameters), _LISTED_MAX)) if rival else []
    values = shown_values(new) or "no arguments"
    if rival and not differences:
        yield f"Both calls have: {values}"
    else:
        yield f"This call has: {values}"
    if rival and differences:
        earlier_values = shown_values(rival) or "no arguments"
        # The two strings are equal if the difference is in a part that is not shown.
        if earlier_values != values:
            yield f"The earlier call had: {earlier_values}"
        yield f"What differs: {'; '.join(differences)}"
    if rival and rival.may_be_undone:
        yield "Rerun it if a compensation from saga.on_failure has undone the earlier call."
        yield "Reuse it only if the effect of that call is still in place."
        yield 'A step that is safe to repeat needs no answer if you give it after_repair="rerun".'
        return
    if matching.repeated:  # the failed calls that the retry has made again
        yield f"The retry has repeated: {shown_calls(matching.repeated)}"
    if doubt.is_closing:
        yield "Rerun it if it must include that work, as a report must. Otherwise reuse it."
        yield 'To answer this for every retry, give the step after_repair="rerun" or "reuse".'
        return
    if cursor.latest:  # the task's last call with values, which shows the item that it has reached
        yield f"This call follows: {shown_call(cursor.latest)}"
    if rival and (before := matching.call_before(rival)):
        yield f"The earlier call followed: {shown_call(before)}"
    yield _batch_advice(new, rival, matching) or (
        "If the items share a counter or a quota that the repair has shifted, neither answer is"
        f" right: {_BY_HAND}."
    )


def _batch_advice(new: EarlierCall, rival: EarlierCall | None, matching: Matching) -> str:
    """Explain what each answer would do to a batch that lists items which are already finished.
    Returns an empty string for any other call.
    """
    # If there is a rival, only the lists that differ between the two calls count.
    elements = regrouped_elements(new, rival) if rival else sorted(elements_of(new))
    if not elements:
        return ""
    handled = set[str]().union(*map(elements_of, matching.finished(new.kind)))
    repeated = [_shortened(each) for each in elements if each in handled]
    missing = [_shortened(each) for each in elements if each not in handled]
    if not repeated:
        return ""
    harm = f"rerun would repeat {_listed(repeated, len(repeated))}"
    if rival and not missing:
        return f"Finished calls have already handled all that it lists, so {harm}."
    if rival:
        harm += f", and reuse would leave out {_listed(missing, len(missing))}"
    remedy = _BY_HAND
    if rival and elements_of(rival) <= elements_of(new):
        # The batch has only grown, so the earlier call has handled no item of another batch.
        remedy = "handle the missing items yourself, and then choose reuse"
    return (
        f"If it lists items that must be handled once, neither answer is right: {harm}."
        f" In that case, {remedy}."
    )


def _differences(new: EarlierCall, old: EarlierCall, parameters: Sequence[str]) -> Iterator[str]:
    """Describe each difference in the arguments, the context and the target of two calls."""
    pairs = zip_longest(arguments_in(new), arguments_in(old), fillvalue=_ABSENT)
    for index, (now, before) in enumerate(pairs):
        name = parameters[index] if index < len(parameters) else f"argument {index + 1}"
        yield from _differences_at(name, now, before)
    new_context = dict(context_in(new))
    old_context = dict(context_in(old))
    # The empty name holds a digest of the data that the function of a ``compute`` has captured.
    if new_context.pop("", "") != old_context.pop("", ""):
        yield "the data that its function has captured"
    yield from _differences_at("context", new_context, old_context)
    if new.target != ANY_TARGET:
        yield from _differences_at("id", new.target, old.target)


def _differences_at(path: str, now: Any, before: Any) -> Iterator[str]:
    """Descend to the innermost values that differ, which a shortened call may not show."""
    if repr(now) == repr(before):
        return
    if isinstance(now, dict) and isinstance(before, dict):
        for key in now | before:
            inner = _shortened(f"{path}.{key}")
            yield from _differences_at(inner, now.get(key, _ABSENT), before.get(key, _ABSENT))
    elif isinstance(now, list) and isinstance(before, list) and len(now) == len(before):
        for index, pair in enumerate(zip(now, before, strict=True)):
            yield from _differences_at(f"{path}[{index}]", *pair)
    else:
        new_text, old_text = _contrasted(now, before)
        yield f"{path} is {new_text} and was {old_text}"


def _contrasted(now: Any, before: Any) -> list[str]:
    """Format two values, and shorten them so that their first difference stays visible."""
    texts = ["absent" if value is _ABSENT else repr(value) for value in (now, before)]
    if max(map(len, texts)) > _SHOWN_CHARACTERS_MAX:
        common_length = next(at for at, (x, y) in enumerate(zip_longest(*texts)) if x != y)
        if common_length > _LEAD_CHARACTERS:
            texts = [f"...{text[common_length - _LEAD_CHARACTERS :]}" for text in texts]
    return [_shortened(text) for text in texts]


def _listed(texts: Iterable[str], count: int) -> str:
    listed = ", ".join(islice(texts, _LISTED_MAX))
    return listed if count <= _LISTED_MAX else f"{listed} and {count - _LISTED_MAX} more"


def _shortened(text: str) -> str:
    return text if len(text) <= _SHOWN_CHARACTERS_MAX else f"{text[:_SHOWN_CHARACTERS_MAX]}..."
