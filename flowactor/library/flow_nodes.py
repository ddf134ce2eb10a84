"""Builds the nodes of a flow from ordinary functions, and provides nodes that wait for something.

A node returns a ``Transition``: ``Next`` passes on one value, ``NextAll`` several, and ``Hold``
none. With ``pass_on``, a node passes on a value and keeps running.
"""

import datetime as dt
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, Generic, TypeVar, get_args, get_origin

from flowactor.errors import ConfigurationError
from flowactor.library.annotations import (
    check_async,
    generic,
    name_of,
    parameter_type,
    result_type,
)
from flowactor.library.copies import isolated
from flowactor.library.flow_edges import Hold, Next, NextAll, Transition
from flowactor.library.flow_emit import pass_on
from flowactor.library.graph_nodes import call_each
from flowactor.library.graph_workflow import receive as receive_signal
from flowactor.library.pictures import Form
from flowactor.library.timetables import Timetable, every
from flowactor.workflow import fail_after, must_await, now, sleep_until

A = TypeVar("A")
B = TypeVar("B")


class NodeFunction(Generic[A, B]):
    """A node of a flow that needs no context.

    Attributes:
        takes, gives: the node's input and output types.
        inner: the function that it wraps.
        form: how the node is drawn in diagrams.
        signals: the types of the signals for which it waits, by name.
    """

    def __init__(
        self,
        name: str,
        body: Callable[[A], Awaitable[Transition[B]]],
        *,
        takes: Any = Any,
        gives: Any = Any,
        inner: Callable[..., Any] | None = None,
        form: Form = Form.BOX,
        signals: Mapping[str, Any] | None = None,
    ) -> None:
        self.__name__ = name
        self._body: Final = body
        self.takes: Final = takes
        self.gives: Final = gives
        self.inner: Final = inner
        self.form: Final = form
        self.signals: Final = signals or {}

    @must_await
    async def __call__(self, _context: Any, value: A, /) -> Transition[B]:
        return await self._body(value)

    def __repr__(self) -> str:
        return f"<node {self.__name__}>"


def _checked(function: Callable[..., Any]) -> Callable[..., Any]:
    check_async(function)
    return function


def task(function: Callable[[A], Awaitable[B]], /) -> NodeFunction[A, B]:
    """Call a function that needs no context, such as ``charge_card(order)``, and pass its result
    on. ``task(Checkout.call)`` runs another graph or flow as a part of this one.
    """

    async def body(value: A) -> Transition[B]:
        return Next(await function(value))

    inner = _checked(function)
    return NodeFunction(
        name_of(function),
        body,
        takes=parameter_type(inner, 0),
        gives=result_type(inner),
        inner=inner,
    )


def split(function: Callable[[A], Awaitable[Iterable[B]]], /) -> NodeFunction[A, B]:
    """Call a function, and pass each item of its result on."""

    async def body(value: A) -> Transition[B]:
        return NextAll(await function(value))

    inner = _checked(function)
    items = result_type(inner)
    gives = get_args(items)[0] if get_origin(items) and get_args(items) else Any
    return NodeFunction(
        name_of(function), body, takes=parameter_type(inner, 0), gives=gives, inner=inner
    )


def batch(
    function: Callable[[A], Awaitable[B]], /, *, limit: int | None = None
) -> NodeFunction[list[A], list[B]]:
    """Call a function for each item in a list, at most ``limit`` at a time, and pass on the list of
    results in order.
    """
    inner = _checked(function)
    if limit is not None and limit < 0:
        raise ConfigurationError(
            f"batch({name_of(function)}): limit is {limit!r}, but it must be positive or None"
        )
    call = call_each(function, limit)

    async def body(values: list[A]) -> Transition[list[B]]:
        # The first argument receives progress notes, which only graphs show.
        return Next(await call(lambda _: None, values))

    takes = parameter_type(inner, 0)
    gives = result_type(inner)
    return NodeFunction(
        name_of(function),
        body,
        takes=generic(list, takes),
        gives=generic(list, gives),
        inner=inner,
        form=Form.MANY,
    )


def source(function: Callable[[int], Awaitable[B | None]], /) -> NodeFunction[Any, B]:
    """Call a function with 0, 1, 2 and so on until it returns None, passing on each result
    immediately.
    """
    inner = _checked(function)

    async def body(_: Any) -> Transition[B]:
        number = 0
        while (item := await function(number)) is not None:
            pass_on(Next(item))
            number += 1
        return Hold()

    return NodeFunction(name_of(function), body, inner=inner, form=Form.EDGE)


def timer(
    name: str, timetable: Timetable, *, times: int | None = None
) -> NodeFunction[Any, dt.datetime]:
    """Pass on the time whenever the timetable fires, either ``times`` times or until the timetable
    ends.
    """

    async def body(_: Any) -> Transition[dt.datetime]:
        fired = 0
        moment = now()
        while times is None or fired < times:
            due = timetable.next_after(moment)
            if due is None:
                break
            await sleep_until(due)
            pass_on(Next(due))
            fired = fired + 1
            moment = due
        return Hold()

    return NodeFunction(name, body, gives=dt.datetime, form=Form.WAIT)


def receive(
    name: str,
    type: type[B],  # noqa: A002  # as in fa.variable
    *,
    times: int | None = 1,
    timeout: float | dt.timedelta | None = None,
) -> NodeFunction[Any, B]:
    """Wait for the signal ``name``, and pass its value on: ``await run.signal("approve", True)``.

    Args:
        name: the name of both the signal and the node.
        type: the type of its value.
        times: how many signals to wait for. None means no limit.
        timeout: how many seconds to wait for each signal. After that, the node raises
            ``fa.TooSlowError``, which a fallback can handle.
    """

    async def body(_: Any) -> Transition[B]:
        received = 0
        while times is None or received < times:
            value = await _next_signal(name, timeout)
            received += 1
            # A single value continues this branch, whereas ``pass_on`` starts a new one.
            if received == times == 1:
                return Next(value)
            pass_on(Next(value))
        return Hold()

    return NodeFunction(name, body, gives=type, form=Form.WAIT, signals={name: type})


async def _next_signal(name: str, timeout: float | dt.timedelta | None) -> Any:
    if timeout is None:
        return await receive_signal(name)
    with fail_after(timeout):
        return await receive_signal(name)
    raise AssertionError("fail_after raises")


def react(
    function: Callable[[A], Awaitable[B]],
    /,
    *,
    interval: float | dt.timedelta,
    times: int | None = None,
) -> NodeFunction[A, B]:
    """Poll a function, and pass on its result whenever the result changes.

    Args:
        function: the step to poll. Its first result is always passed on.
        interval: the number of seconds between calls.
        times: how many results to pass on. None means no limit.
    """
    inner = _checked(function)
    timetable = every(interval)

    async def body(value: A) -> Transition[B]:
        seen: list[B] = []  # the last result, in a list because None is a valid result
        changes = 0
        while times is None or changes < times:
            result = await function(value)
            if [result] != seen:
                # Keep a deep copy, because the result may be modified after it is passed on.
                seen = [isolated(result)]
                changes = changes + 1
                pass_on(Next(result))
            if changes != times:
                due = timetable.next_after(now())
                assert due is not None, "intervals never end"
                await sleep_until(due)
        return Hold()

    return NodeFunction(
        name_of(function),
        body,
        takes=parameter_type(inner, 0),
        gives=result_type(inner),
        inner=inner,
        form=Form.WAIT,
    )
