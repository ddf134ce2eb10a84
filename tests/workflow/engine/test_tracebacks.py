"""An error shows where it happened, on every computer that reads it."""

import gc
import linecache
import re
import traceback
import weakref

import pytest

import flowactor as fa
from flowactor.codec import records
from flowactor.levels import TRACEBACKS
from flowactor.limits import FRAMES_INNER_MAX, FRAMES_OUTER_MAX
from flowactor.machine.commands import FailRun
from flowactor.machine.failures import Failure, Frame
from flowactor.workflow import compare, decode_failure, encode_failure, without_traceback
from flowactor.workflow.engine.errors.failures import failure_lines
from flowactor.workflow.engine.errors.tracebacks import file_with_line, frames_of
from tests.workflow.driver import Driver


def divide(number: int) -> float:
    return 1 / number


def fall(depth: int) -> None:
    fall(depth + 1)


def caught(function, *args) -> Exception:
    try:
        function(*args)
    except Exception as error:  # noqa: BLE001
        return error
    raise AssertionError("it raises")


@fa.step(retry=fa.FAIL_ON_ERROR)
async def average(count: int) -> float:
    return divide(count)


@fa.workflow
class Report:
    async def run(self, where: str) -> float:
        if where == "step":
            return await average(0)
        return divide(0)


def functions(failure: Failure) -> list[str]:
    return [frame.function for frame in failure.traceback]


def failure_of(driver: Driver) -> Failure:
    assert isinstance(driver.ended, FailRun)
    return driver.ended.failure


def test_the_frames_begin_with_the_users_code():
    """Neither flowactor's frames nor those of the event loop surround them. Paths are relative."""
    failure = failure_of(Driver(Report, "workflow"))
    assert functions(failure) == ["run", "divide"]
    last = failure.traceback[-1]
    assert (last.file, last.text) == (
        "tests/workflow/engine/test_tracebacks.py",
        "return 1 / number",
    )


def test_a_workflow_shows_the_lines_of_the_step_that_failed():
    """The traceback of the run leads from its own line into the step."""
    driver = Driver(Report, "step")
    recorded = encode_failure(caught(divide, 0), level=TRACEBACKS)
    driver.fail_step("average", recorded)
    assert functions(failure_of(driver)) == ["run", "caught", "divide"]


def test_a_rebuilt_error_prints_where_it_happened():
    """``traceback`` shows the recorded lines, and causes, contexts and notes are the user's own."""

    def fail() -> None:
        try:
            divide(0)
        except ZeroDivisionError as error:
            error.add_note("a note")
            raise LookupError("no rows") from error

    error = decode_failure(encode_failure(caught(fail), level=TRACEBACKS), file_with_line)
    text = "".join(traceback.format_exception(error))
    assert re.findall(r"in (\w+)\n", text) == ["fail", "divide", "caught", "fail"]
    assert "return 1 / number" in text
    assert isinstance(error.__cause__, ZeroDivisionError)
    assert error.__cause__.__cause__ is None
    assert error.__cause__.__notes__ == ["a note"]
    assert vars(error) == {}


def test_an_error_during_the_handling_of_another_is_shown_with_it():
    """As in Python: the first error is the context, not a cause that the code declared."""

    def fail() -> None:
        try:
            divide(0)
        except ZeroDivisionError:
            raise LookupError("no rows")  # noqa: B904

    error = decode_failure(encode_failure(caught(fail), level=TRACEBACKS))
    assert error.__cause__ is None
    assert isinstance(error.__context__, ZeroDivisionError)
    assert "During handling of the above" in "".join(traceback.format_exception(error))


def test_deep_recursion_is_cut_in_the_middle():
    """The record is bounded, and says how many frames are missing."""
    frames = frames_of(caught(fall, 0))
    assert len(frames) == FRAMES_OUTER_MAX + 1 + FRAMES_INNER_MAX
    missing = frames[FRAMES_OUTER_MAX]
    assert (missing.file, missing.line > 100) == ("", True)
    failure = Failure("builtins.RecursionError", "too deep", traceback=frames)
    text = "".join(traceback.format_exception(decode_failure(failure)))
    assert f"{missing.line} more frames" in text


@pytest.mark.parametrize(
    ("frame", "file"),
    [
        (Frame("elsewhere/orders.py", 7, "run", "await pay(order)"), "elsewhere/orders.py"),
        (Frame(__file__, 1, "run", "await pay(order)"), f"{__file__} (recorded)"),
    ],
)
def test_the_recorded_line_is_shown(frame: Frame, file: str):
    """The client may lack the file, or have another version of it."""
    error = decode_failure(Failure("builtins.ValueError", "x", traceback=(frame,)), file_with_line)
    linecache.checkcache()
    lines = traceback.format_exception(error)
    assert lines[1] == f'  File "{file}", line {frame.line}, in run\n    await pay(order)\n'


def test_a_recorded_traceback_keeps_no_objects_alive():
    """Its frames do not refer to the code that rebuilt the error."""

    class Large:
        pass

    def rebuild() -> tuple[Exception, weakref.ref[Large]]:
        large = Large()
        failure = encode_failure(caught(divide, 0), level=TRACEBACKS)
        return decode_failure(failure), weakref.ref(large)

    error, large = rebuild()
    gc.collect()
    assert large() is None
    assert error.__traceback__ is not None


def test_tracebacks_are_not_compared():
    """A replica whose code has moved by some lines produces the same failure."""
    frames = (Frame("orders.py", 7, "run", "pay()"),)
    recorded, produced = (Failure("m.E", "no", traceback=each) for each in (frames, ()))
    assert recorded == produced
    assert compare([FailRun(recorded)], [FailRun(produced)]) is None


def test_old_groups_record_failures_as_before():
    """Below level 3 a failure has the bytes of the first release."""
    error = ExceptionGroup("both", [caught(divide, 0), fa.NonRetryableError("no")])
    error.__cause__ = caught(divide, 0)
    old, new = (encode_failure(error, level=level) for level in (2, TRACEBACKS))
    assert old.retryable
    assert not new.retryable
    assert len(records.encode(old)) < len(records.encode(new))
    assert len(records.decode_plain(records.encode(old))) == 7
    stripped = without_traceback(new)
    assert stripped.details == old.details
    assert records.encode(stripped.cause) == records.encode(old.cause)
    assert failure_of(Driver(Report, "workflow", level=2)).traceback == ()


def test_an_error_that_is_its_own_cause_is_printed_once():
    """The decoder raises such errors, for example when a model lacks a field."""
    error = ValueError("outer")
    error.__cause__ = inner = caught(divide, 0)
    inner.__cause__ = inner
    lines = failure_lines(encode_failure(error))
    assert [line for line in lines if not line.startswith(" ")] == [
        "ValueError: outer",
        "caused by ZeroDivisionError: division by zero",
    ]
