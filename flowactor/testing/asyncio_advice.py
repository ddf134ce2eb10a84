"""Explains the error of a simulated test that calls asyncio. The test itself runs under Trio."""

from traceback import walk_tb
from types import FrameType
from typing import Final

from flowactor._support.stack_frames import is_user, top_package
from flowactor.errors import WorkflowMisuse

_NO_LOOP: Final = ("no running event loop", "There is no current event loop")
_FOREIGN_AWAIT: Final = "unrecognized yield message"
"""Trio's words for a task that awaits something of another library."""

_TASKS: Final = "async with trio.open_nursery() as nursery: nursery.start_soon(function, argument)"
_TIMEOUT: Final = "with trio.fail_after(seconds)"
_INSTEAD: Final = {
    "sleep": "await cluster.sleep(seconds)",
    **dict.fromkeys(("gather", "create_task", "ensure_future", "wait", "as_completed"), _TASKS),
    "TaskGroup": _TASKS,
    **dict.fromkeys(("wait_for", "timeout", "timeout_at", "Timeout"), _TIMEOUT),
    **{name: f"trio.{name}" for name in ("Event", "Lock", "Semaphore", "Condition")},
    "Queue": "trio.open_memory_channel(size)",
}
_ANYTHING: Final = (
    "await cluster.sleep(seconds) to wait, trio.open_nursery() for tasks, and"
    " trio.fail_after(seconds) for a timeout"
)


def explained(error: BaseException) -> BaseException:
    """Return an error that says what to write instead of asyncio, or else ``error`` itself."""
    if isinstance(error, BaseExceptionGroup):
        found = [new for each in error.exceptions if (new := explained(each)) is not each]
        return found[0] if found else error
    frames = list(walk_tb(error.__traceback__))
    users = [index for index, (frame, _) in enumerate(frames) if is_user(frame)]
    text = str(error)
    needs_loop = isinstance(error, RuntimeError) and text.startswith(_NO_LOOP)
    if not users or not (needs_loop or (isinstance(error, TypeError) and _FOREIGN_AWAIT in text)):
        return error
    (frame, line), below = frames[users[-1]], frames[users[-1] + 1 :]
    name = _asyncio_name(below[0][0]) if below else ""
    advice = WorkflowMisuse(
        f"{frame.f_code.co_filename}:{line} uses asyncio{name and '.'}{name}, but a simulated test"
        f" runs under Trio, even if its steps use asyncio. Write instead:"
        f" {_INSTEAD.get(name, _ANYTHING)}. To test asyncio code, use"
        " flowactor.testing.skipping_time"
    )
    return advice.with_traceback(error.__traceback__)


def _asyncio_name(frame: FrameType) -> str:
    """The function or class of asyncio to which the frame belongs, if any."""
    return frame.f_code.co_qualname.partition(".")[0] if top_package(frame) == "asyncio" else ""
