"""Finds where in the program a coroutine waits, and names what it waits for."""

import gc
import inspect
import sys
from collections.abc import Callable
from traceback import walk_tb
from types import CoroutineType, FrameType
from typing import Any, Final, NamedTuple

from flowactor._support.stack_frames import is_installed, is_library, top_package
from flowactor.levels import INSTALLED_LINES
from flowactor.limits import LEVEL

LOOP_LIBRARIES: Final = frozenset({"trio", "asyncio", "anyio", "sniffio", "curio", "twisted"})
_ENGINE: Final = ("flowactor.workflow.", "flowactor.cluster.")
"""Only these packages: flowactor's demo is user code."""


def waits_at(body: Any) -> str:
    """File and line of the innermost await in user code of the coroutine ``body``."""
    frame = frame_of(body, LEVEL)
    return f"{frame.f_code.co_filename}:{frame.f_lineno}" if frame is not None else "?:0"


def frame_of(body: Any, level: int) -> FrameType | None:
    """The frame of this await. ``level`` is the run's level."""
    chain = chain_of(body)
    return frame_of_link(chain[innermost(chain, level)])


def called_by_user(frame: FrameType) -> str:
    """The name of the function that user code called to reach ``frame``. Empty for intermediate
    frames: the standard library, flowactor, and wrappers made by decorators.
    """
    top = top_package(frame)
    name = frame.f_code.co_qualname
    is_standard = top in sys.stdlib_module_names and top not in LOOP_LIBRARIES
    if top == "flowactor" or is_standard or "<locals>" in name:
        return ""
    for entering in (".__enter__", ".__aenter__", ".__init__"):
        name = name.removesuffix(entering)
    return f"{public_module(frame)}.{name}"


def chain_of(body: Any) -> list[Any]:
    """The chain of awaited objects, from the task's own coroutine to the innermost."""
    chain: list[Any] = []
    link = body
    while link is not None and len(chain) < 1000:
        if type(link).__name__ == "coroutine_wrapper":  # the result of ``__await__``
            (link,) = gc.get_referents(link)
        chain.append(link)
        link = next(
            (
                getattr(link, name)
                for name in ("cr_await", "gi_yieldfrom", "ag_await")
                if getattr(link, name, None) is not None
            ),
            None,
        )
    return chain


def innermost(chain: list[Any], level: int) -> int:
    """Index of the last link that is user code."""
    return max((i for i, link in enumerate(chain) if _is_user_code(link, level)), default=0)


def frame_of_link(link: Any) -> FrameType | None:
    for name in ("cr_frame", "gi_frame", "ag_frame"):
        frame = getattr(link, name, None)
        if isinstance(frame, FrameType):
            return frame
    return None


def _is_user_code(link: Any, level: int) -> bool:
    """Only ``async def`` code contains awaits. A generator implements an awaitable."""
    frame = frame_of_link(link)
    return isinstance(link, CoroutineType) and frame is not None and is_user_frame(frame, level)


def is_user_frame(frame: FrameType, level: int) -> bool:
    """True for the program's own code. Older runs exclude everything in ``site-packages``, even
    if the program itself is installed there.
    """
    top = top_package(frame)
    return (
        top not in LOOP_LIBRARIES
        and top not in sys.stdlib_module_names
        and not frame.f_globals.get("__name__", "").startswith(_ENGINE)
        and not (is_library(frame) if level >= INSTALLED_LINES else is_installed(frame))
    )


def name_of_link(what: Any) -> str:
    frame = frame_of_link(what)
    if frame is None:
        cls = type(what)
        return f"{cls.__module__}.{cls.__qualname__}"
    name = getattr(what, "__qualname__", frame.f_code.co_name)
    if inspect.isgenerator(what) and name.endswith(".__await__"):
        name = name.removesuffix(".__await__")
    return f"{public_module(frame)}.{name}"


def public_module(frame: FrameType) -> str:
    """The public name of the module: ``trio`` for ``trio._timeouts``."""
    module: str = frame.f_globals.get("__name__", "?")
    return top_package(frame) if "._" in module or top_package(frame) == "asyncio" else module


def name_of_awaited(chain: list[Any], at: int, yielded: object) -> str:
    """The name of the object that the link ``at`` of a chain awaits."""
    if at + 1 < len(chain):
        return name_of_link(chain[at + 1])
    return f"{type(yielded).__module__}.{type(yielded).__qualname__}"


class FailedCall(NamedTuple):
    """The innermost line of user code in a traceback.

    Attributes:
        called: the function that the line has called, or an empty string if it is unknown.
        is_from_library: the error has passed through an event loop library below that line.
    """

    frame: FrameType
    line: int
    called: str
    is_from_library: bool


def failed_call(
    error: BaseException, level: int, name_of: Callable[[FrameType], str]
) -> FailedCall | None:
    """The line of user code that an error came from. ``name_of`` names the function of a frame, or
    returns an empty string to skip that frame.
    """
    call = None
    for frame, line in walk_tb(error.__traceback__):
        if is_user_frame(frame, level):
            call = FailedCall(frame, line, "", is_from_library=False)
        elif call is not None:
            call = call._replace(
                called=call.called or name_of(frame),
                is_from_library=call.is_from_library or top_package(frame) in LOOP_LIBRARIES,
            )
    return call
